"""`exactlog pipeline load`, which needs no JVM."""

import json
import os
import signal
import subprocess
import sys
import uuid
from datetime import date

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from exactlog.cli.main import main
from exactlog.testing import Broker
from tests.support.written_topics import committed_in, committed_values

KILLED_BEFORE_COMMIT = """
import os, signal, sys
from exactlog.cli.main import main
from exactlog.pipeline.write import task_writer
task_writer.commit = lambda *_: os.kill(os.getpid(), signal.SIGKILL)
main(sys.argv[1:])
"""


@pytest.fixture(scope="module")
def broker():
    with Broker(config={"in.memory": True}) as running:
        yield running


@pytest.fixture
def topic():
    return f"t-{uuid.uuid4().hex[:8]}"


@pytest.fixture
def load(broker, topic, capsys):
    """Load a file, and return the report or the error."""

    def run(file, *options):
        code = main(["-b", broker.bootstrap_servers, "pipeline", "load", str(file), topic, "--json", *options])
        printed = capsys.readouterr()
        return json.loads(printed.err.splitlines()[-1])["error"] if code else json.loads(printed.out)

    return run


def records(broker, topic):
    return [(each.record.key, each.record.value) for each in committed_in(broker.bootstrap_servers, topic)[0]]


@pytest.mark.parametrize(
    ("name", "content", "file_format"),
    [
        ("a.csv", "Orders\r\n\r\nid;item\r\n007;thé\r\n2;NA\r\n".encode("utf-16"), "csv"),
        ("a.json", b'\xef\xbb\xbf[{"id": 1.10},\n {"id": "b"}]', "json"),
        ("a.jsonl", b'{"id": 1}\r\n\r\n{"id": null}\r\n', "jsonl"),
    ],
)
def test_load_writes_the_records_that_produce_writes(broker, topic, load, tmp_path, *, name, content, file_format):
    file = tmp_path / name
    file.write_bytes(content)
    assert load(file, "--key-field", "id")["records"] == 2

    options = ["--file", str(file), "--format", file_format, "--key-field", "id"]
    assert main(["-b", broker.bootstrap_servers, "produce", f"{topic}-produced", *options]) == 0

    assert records(broker, topic) == records(broker, f"{topic}-produced")


def test_only_columns_of_plain_numbers_become_numbers(broker, topic, load, tmp_path):
    file = tmp_path / "a.csv"
    file.write_text("n,zip,note\n1.50,007,NA\nNA,1,\n,2,x\n")

    load(file, "--null", "NA", "--infer-numbers")

    assert committed_values(broker.bootstrap_servers, topic) == [
        b'{"n":1.50,"zip":"007","note":null}',
        b'{"n":null,"zip":"1","note":""}',
        b'{"n":null,"zip":"2","note":"x"}',
    ]


def test_parquet_rows_keep_their_types(broker, topic, load, tmp_path):
    file = tmp_path / "a.parquet"
    columns = {"id": [7], "day": [date(2024, 2, 29)], "tags": [["a"]], "kind": pa.array(["x"]).dictionary_encode()}
    pq.write_table(pa.table(columns), file)

    assert load(file, "--key-field", "nope")["code"] == "usage"
    load(file, "--key-field", "id")

    assert records(broker, topic) == [(b"7", b'{"id":7,"day":"2024-02-29","tags":["a"],"kind":"x"}')]
    file.write_bytes(file.read_bytes()[:-9])
    assert load(file)["code"] == "usage"


def test_repeated_file_is_skipped_and_a_changed_one_needs_the_flag(broker, topic, load, tmp_path):
    file = tmp_path / "a.jsonl"
    file.write_text("1\n")
    assert [load(file)["is_skipped"] for _ in range(2)] == [False, True]

    file.write_text("2\n")
    assert load(file)["code"] == "input-changed"
    assert [load(file, "--new")["records"] for _ in range(2)] == [1, 0]
    file.write_text("1\n")

    assert load(file, "--new")["is_skipped"]
    assert committed_values(broker.bootstrap_servers, topic) == [b"1", b"2"]


def test_bad_line_late_in_the_file_commits_nothing(broker, topic, load, tmp_path):
    file, good = tmp_path / "a.jsonl", f'"{"x" * 20_000}"\n' * 100
    file.write_text(good + "{oops}\n")

    assert "line 101" in load(file)["message"]
    assert committed_values(broker.bootstrap_servers, topic) == []
    file.write_text(good)
    assert load(file)["records"] == 100


def test_pipe_is_rejected(load, tmp_path):
    os.mkfifo(tmp_path / "a.csv")
    assert load(tmp_path / "a.csv")["code"] == "usage"


@pytest.mark.slow
@pytest.mark.quick
def test_killed_load_is_written_once_when_repeated(broker, topic, load, tmp_path):
    file = tmp_path / "a.jsonl"
    file.write_text("1\n2\n")
    arguments = ["-b", broker.bootstrap_servers, "pipeline", "load", file, topic]

    killed = subprocess.run([sys.executable, "-c", KILLED_BEFORE_COMMIT, *arguments], check=False)

    assert (killed.returncode, load(file)["records"]) == (-signal.SIGKILL, 2)
    assert committed_values(broker.bootstrap_servers, topic) == [b"1", b"2"]
