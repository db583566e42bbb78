"""`exactlog pipeline load`, which needs no JVM."""

import gzip
import json
import os
import shlex
import shutil
import signal
import subprocess
import sys
import uuid
from datetime import date

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from exactlog.cli.main import main
from exactlog.errors import DamageError
from exactlog.inputs.reader import InputOptions
from exactlog.pipeline.load.file_reader import FileOptions
from exactlog.pipeline.load.file_records import Loaded, decode_loads, encode_loads
from exactlog.pipeline.locations import parse_location
from exactlog.pipeline.typed.value_conventions import ValueFormat
from exactlog.pipeline.write.batch_record import INPUTS_MAX
from exactlog.testing import Broker, Security
from tests.peers.s3_server import running_s3_server
from tests.support.broker_fixtures import KAFKA_EXPIRY
from tests.support.written_topics import committed_in, committed_values

KILLED_BEFORE_COMMIT = """
import os, signal, sys
from exactlog.cli.main import main
from exactlog.pipeline.write import task_writer
task_writer.commit = lambda *_, **__: os.kill(os.getpid(), signal.SIGKILL)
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
        run.messages = printed.err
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


def test_stated_notation_turns_whole_columns_into_numbers_and_dates(broker, topic, load, tmp_path):
    file = tmp_path / "a.csv"
    file.write_text("price;day;at;n;zip\n1.234,50;31.12.2024;31.12.2024 10:00;1;01067\nNA;;2025-01-01 00:30;x;10115\n")
    notation = ["--date-format", "dd.MM.yyyy", "--timestamp-format", "dd.MM.yyyy HH:mm", "--time-zone", "Europe/Berlin"]

    load(file, "--decimal-comma", "--null", "NA", *notation)

    first, second = (each.record for each in committed_in(broker.bootstrap_servers, topic)[0])
    assert first.value == b'{"price":1234.50,"day":"2024-12-31","at":"2024-12-31T09:00:00Z","n":"1","zip":"01067"}'
    assert second.value == b'{"price":null,"day":null,"at":"2024-12-31T23:30:00Z","n":"x","zip":"10115"}'
    assert list(first.headers) == [("exactlog.types", b'{"v":1,"fields":{"day":"date","at":"timestamp"}}')]
    assert "column n stays text, because line 3 has 'x'" in load.messages


def test_columns_that_need_an_option_are_named(load, tmp_path):
    file = tmp_path / "a.csv"
    file.write_text(
        "price;day;either;n;name;sum;rate\n12,50;12/31/2024;01/02/2024;NA;NA;1,234;#DIV/0!\n"
        "3;01/02/2024;02/01/2024;7;Ann;5;2\n"
    )

    load(file, "--infer-numbers")

    advice = {line.split()[1]: line.partition(", pass ")[2] for line in load.messages.splitlines() if "column" in line}
    assert advice == {
        "price": "--decimal-comma",
        "day": "--date-format 'MM/dd/yyyy'",
        "either": "--date-format 'MM/dd/yyyy'",
        "n": "--null 'NA'",
        "sum": "--decimal-comma",
        "rate": "",
    }
    assert "rate stays text, because line 2 has '#DIV/0!'" in load.messages


def write_tree(root, files):
    for name, text in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_bytes(gzip.compress(text.encode()) if name.endswith(".gz") else text.encode())


def test_each_file_is_loaded_once_from_any_directory_level(broker, topic, load, tmp_path):
    write_tree(tmp_path, {"a/x.jsonl": "1", "b/x.jsonl.gz": "2", "b/_SUCCESS": "", "b/.x.crc": "?", ".tmp/x.json": "9"})

    assert load(tmp_path / "a" / "x.jsonl")["records"] == 1
    counts = {"records": 1, "is_skipped": False, "files": 2, "skipped_files": 1}
    assert load(tmp_path) == {"topic": topic, **counts, "columns": []}
    write_tree(tmp_path, {"c/d/x.jsonl": "3"})
    assert load(tmp_path / "**" / "*.jsonl")["records"] == 1
    assert [load(tmp_path / source)["is_skipped"] for source in ("b", "?/x.*", "c/d/x.jsonl")] == [True] * 3
    assert committed_values(broker.bootstrap_servers, topic) == [b"1", b"2", b"3"]


def test_repeated_load_skips_a_file_after_a_pause_beyond_the_retention_of_offsets(tmp_path):
    write_tree(tmp_path, {"in/a.jsonl": "1"})
    with Broker(config=KAFKA_EXPIRY | {"in.memory": True, "retention.ms": -1}) as broker:
        for _ in range(3):
            assert main(["-b", broker.bootstrap_servers, "pipeline", "load", str(tmp_path / "in"), "t"]) == 0
            broker.clock.advance_ms(30 * 24 * 3_600_000)

        assert committed_values(broker.bootstrap_servers, "t") == [b"1"]


def test_equal_files_in_one_directory_tree_are_both_loaded_only_by_path(broker, topic, load, tmp_path):
    write_tree(tmp_path, {"a.jsonl": "1", "copy/a.jsonl": "1", "other.jsonl": "1"})

    assert load(tmp_path)["code"] == "input-changed"
    assert [load(tmp_path, *more)["records"] for more in (["--by-path"], [])] == [1, 0]
    assert committed_values(broker.bootstrap_servers, topic) == [b"1"] * 3


@pytest.mark.parametrize("target", ["in/done/a.jsonl", "in/b/a.jsonl.gz", "archive/2026/a.jsonl"])
def test_moved_file_is_rejected_until_one_load_says_so(broker, topic, load, tmp_path, target):
    write_tree(tmp_path, {"in/mon/a.jsonl": "1"})
    load(tmp_path / "in")
    (tmp_path / "in/mon/a.jsonl").unlink()
    write_tree(tmp_path, {target: "1", "in/z.jsonl": "2"})

    assert "--moved" in load(tmp_path)["hint"]
    assert committed_values(broker.bootstrap_servers, topic) == [b"1", b"2"]
    assert load(tmp_path, "--moved", "--by-path")["code"] == "usage"
    assert [load(tmp_path, *more)["is_skipped"] for more in (["--moved"], [], ["--by-path"])] == [True] * 3


def test_moved_file_is_recognized_after_more_namesakes_than_a_record_holds(load, tmp_path):
    write_tree(tmp_path, {f"in/{night:02}/a.jsonl": str(night) for night in range(INPUTS_MAX + 1)})
    load(tmp_path / "in/00")
    load(tmp_path / "in")
    (tmp_path / "in/00").rename(tmp_path / "archive")

    assert load(tmp_path / "archive")["code"] == "input-changed"


def test_skip_after_a_corrected_option_names_the_way_out(load, tmp_path):
    write_tree(tmp_path, {"a.csv": "name\nZoë\n"})
    assert load(tmp_path, "--encoding", "windows-1252")["columns"] == ["name"]

    assert load(tmp_path)["is_skipped"]
    assert "new topic" in load.messages


def test_hint_for_one_column_of_decimal_commas_loads_it(broker, topic, load, tmp_path):
    write_tree(tmp_path, {"a.csv": "price\n12,50\n13,75\n"})

    assert "--separator ';'" in load(tmp_path / "a.csv", "--decimal-comma")["hint"]
    load(tmp_path / "a.csv", "--decimal-comma", "--separator", ";")

    assert committed_values(broker.bootstrap_servers, topic) == [b'{"price":12.50}', b'{"price":13.75}']


def test_bad_file_in_a_directory_is_named_and_the_load_resumes_there(broker, topic, load, tmp_path):
    write_tree(tmp_path, {"1.jsonl": "1", "2.jsonl.gz": "2", "3.jsonl": "3"})
    whole = (tmp_path / "2.jsonl.gz").read_bytes()
    (tmp_path / "2.jsonl.gz").write_bytes(whole[:-4])

    assert "2.jsonl" in load(tmp_path)["message"]
    (tmp_path / "2.jsonl.gz").write_bytes(whole)

    assert load(tmp_path)["records"] == 2
    assert committed_values(broker.bootstrap_servers, topic) == [b"1", b"2", b"3"]


def test_partition_directories_become_fields(broker, topic, load, tmp_path):
    write_tree(tmp_path, {"city=S%C3%A8te/part.csv": "id\n1\n"})
    pq.write_to_dataset(pa.table({"id": [2], "city": pa.nulls(1, pa.string())}), tmp_path, partition_cols=["city"])

    load(tmp_path)

    values = committed_values(broker.bootstrap_servers, topic)
    assert list(map(json.loads, values)) == [{"id": "1", "city": "Sète"}, {"id": 2, "city": None}]


@pytest.mark.parametrize("source", ["missing.csv", "*.tsv", "mixed/*.tsv", "mixed", "delta", "dbfs:/a.csv"])
def test_source_that_names_no_loadable_files_writes_nothing(broker, topic, load, tmp_path, monkeypatch, *, source):
    write_tree(
        tmp_path, {"mixed/a.csv": "a\n1", "mixed/notes.txt": "", "delta/_delta_log/0.json": "", "delta/a.json": "1"}
    )
    monkeypatch.chdir(tmp_path)

    assert load(source)["code"] in {"usage", "invalid-option"}
    assert main(["-b", broker.bootstrap_servers, "topic", "describe", topic]) != 0, "the topic was created"


def test_options_of_the_released_version_keep_their_fingerprint():
    options = FileOptions(InputOptions("csv"), "id", ValueFormat(nulls=["NA", "-"]), infers_numbers=True)

    assert options.identity() == (
        "{'text': {'format': 'csv', 'encoding': None, 'separator': None, 'skip_lines': None}, 'key_field': 'id', "
        "'nulls': ('-', 'NA'), 'infers_numbers': True}"
    )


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


@pytest.mark.slow
def test_objects_of_a_bucket_are_loaded_once(broker, topic, load, monkeypatch):
    with running_s3_server() as server:
        server.export(monkeypatch)
        prefix = parse_location(f"s3://{server.create_bucket()}/in")
        objects = {"a b.csv": b"id\n1\n", "day=2/b.csv.gz": gzip.compress(b"id\n2\n"), "_SUCCESS": b""}
        for name, content in objects.items():
            with prefix.filesystem().open_output_stream(prefix.child(name).path, compression=None) as stream:
                stream.write(content)

        assert load(f"{prefix}/*.csv")["records"] == 1
        assert [load(source)["records"] for source in (f"{prefix}/", prefix.child("day=2/b.csv.gz"))] == [1, 0]
        assert [load(source)["code"] for source in (f"{prefix}/none.csv", "s3://no-such-bucket/a.csv")] == ["usage"] * 2

    assert committed_values(broker.bootstrap_servers, topic) == [b'{"id":"1"}', b'{"id":"2","day":"2"}']


def test_equal_file_under_a_known_name_is_rejected_and_loaded_by_path(load, tmp_path):
    write_tree(tmp_path, {"mon/fees.jsonl": "1", "tue/fees.jsonl": "1"})
    load(tmp_path / "mon")

    error = load(tmp_path / "tue")

    assert all(str(tmp_path / day / "fees.jsonl") in error["message"] for day in ("mon", "tue"))
    assert "--by-path" in error["hint"]
    assert [load(tmp_path / "tue", *more)["records"] for more in (["--by-path"], ["--by-path"], [])] == [1, 0, 0]


def test_nights_with_other_rows_or_none_need_no_flag(load, tmp_path, caplog):
    write_tree(tmp_path, {"1/fees.csv": "n\n1", "2/fees.csv": "n\n2", "3/fees.csv": "n\n", "4/fees.csv": "n\n"})

    assert [load(tmp_path / source)["records"] for source in "12234."] == [1, 1, 0, 0, 0, 0]
    assert not any("fees.csv" in message for message in caplog.messages)


@pytest.mark.parametrize("options", [[], ["--by-path"]])
def test_grown_file_is_rejected_from_its_parent_directory(load, tmp_path, options):
    write_tree(tmp_path, {"north/sales.jsonl": "1\n"})
    load(tmp_path / "north")
    write_tree(tmp_path, {"north/sales.jsonl": "1\n2\n"})

    assert load(tmp_path, *options)["code"] == "input-changed"


def test_file_that_had_no_rows_is_loaded_when_it_has_some(load, tmp_path):
    write_tree(tmp_path, {"a.csv": "id\n"})
    assert [load(tmp_path)["is_skipped"] for _ in range(2)] == [False, True]
    write_tree(tmp_path, {"a.csv": "id\n1\n"})

    assert [load(tmp_path)["records"] for _ in range(2)] == [1, 0]


def test_file_keeps_its_address_behind_a_link_and_after_gzip(load, tmp_path):
    write_tree(tmp_path, {"mon/a.jsonl": "1"})
    (tmp_path / "latest").symlink_to(tmp_path / "mon")
    assert load(tmp_path / "latest", "--by-path")["records"] == 1
    (tmp_path / "mon/a.jsonl").unlink()
    write_tree(tmp_path, {"mon/a.jsonl.gz": "1"})

    assert load(tmp_path / "mon", "--by-path")["is_skipped"]


@pytest.mark.parametrize("given", ["disk/landing", "mount/landing", "disk/current"])
def test_files_are_known_after_their_directory_has_moved_behind_a_link(load, tmp_path, given):
    write_tree(tmp_path, {"disk/landing/mon/a.jsonl": "1"})
    (tmp_path / "mount").symlink_to("disk")
    (tmp_path / "disk/current").symlink_to("../disk/landing")
    assert load(tmp_path / given, "--by-path")["records"] == 1

    (tmp_path / "disk/landing").symlink_to((tmp_path / "disk/landing").rename(tmp_path / "larger"))
    write_tree(tmp_path, {"larger/tue/a.jsonl": "1"})

    assert load(tmp_path / given, "--by-path")["records"] == 1
    assert load(tmp_path / "larger", "--by-path")["is_skipped"]


def test_link_that_points_to_another_directory_each_night_loads_equal_files(load, tmp_path):
    write_tree(tmp_path, {"mon/a.jsonl": "1", "tue/a.jsonl": "1"})
    for day in ("mon", "tue"):
        (tmp_path / "latest").unlink(missing_ok=True)
        (tmp_path / "latest").symlink_to(day)

        assert load(tmp_path / "latest", "--by-path")["records"] == 1


def point(link, target):
    link.unlink()
    link.symlink_to(target)


@pytest.fixture
def current(load, tmp_path):
    """Return a link to `mon`, which has replaced a loaded directory. All three days have the same file."""
    write_tree(tmp_path, {f"{folder}/a.jsonl": "1" for folder in ("current", "tue", "wed")})
    link = tmp_path / "current"
    assert load(link, "--by-path")["records"] == 1
    link.symlink_to(link.rename(tmp_path / "mon"))
    return link


@pytest.mark.parametrize("options", [(), ("--new",)])
def test_link_that_was_a_directory_counts_as_a_move_only_for_its_first_target(load, current, options):
    assert load(current, "--by-path", *options)["is_skipped"]
    for day, count in [("tue", 1), ("tue", 0), ("wed", 1), ("mon", 0)]:
        point(current, day)
        assert load(current, "--by-path", *options)["records"] == count


@pytest.mark.parametrize("first", ["has other contents", "is loaded as moved", "is loaded by its own path"])
def test_second_target_of_a_link_is_new_whatever_happened_to_the_first(load, current, first):
    if first == "has other contents":
        (current / "a.jsonl").write_text("2")
    if first == "is loaded by its own path":
        load(current.resolve(), "--by-path")
    load(current, "--moved" if first == "is loaded as moved" else "--by-path")
    point(current, "tue")

    assert load(current, "--by-path")["records"] == 1


def test_skip_of_a_first_target_warns_once_and_its_advice_works(load, current, tmp_path, caplog):
    point(current, "tue")

    assert [load(current, "--by-path")["is_skipped"] for _ in range(2)] == [True, True]
    assert caplog.text.count("load a copy of it from a new directory") == 1
    assert load(shutil.copytree(current, tmp_path / "copy"), "--by-path")["records"] == 1


def test_directory_that_moves_twice_behind_links_is_not_loaded_again(load, current, tmp_path):
    assert load(current, "--by-path")["is_skipped"]
    (tmp_path / "mon").symlink_to((tmp_path / "mon").rename(tmp_path / "larger"))

    assert load(current, "--by-path")["is_skipped"]


def test_without_by_path_each_target_of_a_link_that_was_a_directory_needs_a_flag(load, current):
    assert load(current)["code"] == "input-changed"
    assert load(current, "--moved")["is_skipped"]
    point(current, "tue")

    assert load(current)["code"] == "input-changed"
    assert load(current, "--by-path")["records"] == 1


@pytest.mark.parametrize("copies", [1, 2])
def test_unnamed_csv_column_leaves_its_default_name_to_another_column(broker, topic, load, tmp_path, copies):
    write_tree(tmp_path, {"a.csv": ",a,_c0\nx,y,z\n" * copies})

    assert load(tmp_path)["records"] == copies
    assert json.loads(records(broker, topic)[0][1]) == {"_c0_2": "x", "a": "y", "_c0": "z"}


def test_overwrite_by_spark_is_noticed_after_the_directory_has_moved_behind_a_link(load, tmp_path):
    (landing := tmp_path / "landing").mkdir()
    load(write_parts(landing, "12"), "--by-path")
    landing.symlink_to(landing.rename(tmp_path / "larger"))

    assert load(landing, "--by-path")["is_skipped"]
    assert load(write_parts(landing, "12"), "--by-path")["is_skipped"]


@pytest.mark.parametrize(
    ("content", "option", "value"),
    [
        ("id,note\nx\n", "--allow-short-rows", {"id": "x", "note": ""}),
        ("x,2025-03-01\n", '--columns=id,"day, UTC"', {"id": "x", "day, UTC": "2025-03-01"}),
        ("id,n\nx,1\nDraft\n", "--skip-footer=1", {"id": "x", "n": "1"}),
        ("id,n\nx,1\nTotal,1\n", "--skip-matching=Total,.*", {"id": "x", "n": "1"}),
        ("id,n\nx,1\nSource: us,\n", "--skip-matching=Source: us,", {"id": "x", "n": "1"}),
        ("id,n\n,kg\nx,1\n", "--skip-matching=,kg", {"id": "x", "n": "1"}),
        ('id,n\nx,"a\\\\b"\n', "--quoting=backslash", {"id": "x", "n": "a\\b"}),
        ('id\tn\nx\t"a"\n', "--quoting=none", {"id": "x", "n": '"a"'}),
    ],
)
def test_irregular_csv_needs_the_option_that_its_error_names(broker, topic, load, tmp_path, *, content, option, value):
    file = tmp_path / "a.csv"
    file.write_text(content)
    produce = ["-b", broker.bootstrap_servers, "produce", topic, "--format", "csv", "--file", str(file)]

    assert option.partition("=")[0] in load(file)["hint"]
    assert load(file, option)["records"] == 1
    assert main(produce) != 0
    assert main([*produce, option]) == 0

    assert [json.loads(stored) for _, stored in records(broker, topic)] == [value] * 2


def test_pattern_pasted_from_a_hint_drops_and_counts_only_the_totals_of_all_files(load, tmp_path):
    (tmp_path / "1.csv").write_text("item,cents\ntea,450\ncake,320\nTotal,770\n")
    (tmp_path / "2.csv").write_text("item,cents\npot,9.5\n,\nTotal,9.5\n")

    flags = shlex.split(load(tmp_path)["hint"].partition("pass ")[2].partition(". If")[0])
    report = load(tmp_path, *flags, "--skip-matching", "Draft")

    assert (report["records"], report["left_out"], report["empty_rows"]) == (3, ["1.csv:4", "2.csv:4"], 1)
    assert load(tmp_path)["skipped_files"] == 2


def test_label_in_a_later_chunk_is_compared_with_the_sum_of_all_rows(load, tmp_path):
    rows = "item,2025\n" + "green tea,2\n" * 60_000
    (file := tmp_path / "a.csv").write_text(rows + "Total,120000\ncup,1\n")
    assert "line 60002 looks like a total" in load(file)["message"]

    file.write_text(rows + "Total,122025\ncup,1\n")
    assert load(file)["records"] == 60_002
    file.with_name("b.csv").write_text(rows + "cup,1\n" + "green tea,2\n" * 60_000)
    assert load(file.with_name("b.csv"), "--skip-matching", "cup,1")["records"] == 120_000


@pytest.mark.parametrize("name", ["a.jsonl", "a.parquet"])
def test_csv_options_are_accepted_without_a_csv_file_unless_the_format_is_stated(broker, topic, load, tmp_path, name):
    options = shlex.split(
        "--infer-types --infer-numbers --decimal-comma --null NA --date-format dd.MM.yyyy --time-zone Europe/Oslo "
        "--encoding utf-8 --separator ; --skip-lines 1 --skip-footer 1 --columns a,b --quoting none --skip-matching .* "
        "--doubtful-rows keep --allow-short-rows --allow-duplicate-columns"
    )
    if name == "a.jsonl":
        (tmp_path / name).write_text('{"n": "NA"}\n')
    else:
        pq.write_table(pa.table({"n": ["NA"]}), tmp_path / name)

    assert "--format csv" in load(tmp_path, *options, "--format", name[2:])["message"]
    assert "regular expression" in load(tmp_path, "--skip-matching", "(")["message"]
    assert load(tmp_path, *options)["records"] == 1
    assert [json.loads(value) for _, value in records(broker, topic)] == [{"n": "NA"}]


def write_days(folder, *endings):
    """Write a file with two orders for each ending, and return the ids."""
    for day, ending in enumerate(endings):
        (file := folder / f"day={day}" / "orders [new].csv").parent.mkdir(parents=True)
        file.write_text(f"id,item\n{day}1,tea\n{day}2,cup\n{ending}")
    return [f"{day}{number}" for day in range(len(endings)) for number in (1, 2)]


def test_footer_flag_for_one_file_costs_the_others_no_row(broker, topic, load, tmp_path):
    write_days(tmp_path, "Draft\n", "")

    error = load(tmp_path, "--skip-footer", "1")

    assert error["message"].startswith("day=1/orders [new].csv: --skip-footer would lose line 3")
    assert load(tmp_path)["records"] == 2
    assert [json.loads(value)["id"] for _, value in records(broker, topic)] == ["01", "02", "11", "12"]


def test_hint_among_several_files_is_a_command_that_keeps_the_options_and_directory_fields(
    broker, topic, load, tmp_path, capsys
):
    ids = write_days(tmp_path, "", "Draft\n", "")

    command = shlex.split(load(tmp_path, "--key-field", "id")["hint"].partition("The command for the file is: ")[2])
    assert main([*command[1:], "--skip-footer", "1"]) == 0
    report = json.loads(capsys.readouterr().out)

    assert (report["files"], report["left_out"], report["left_out_count"]) == (1, ["day=1/orders [new].csv:4"], 1)
    assert load(tmp_path, "--key-field", "id")["skipped_files"] == 2
    stored = [(key.decode(), json.loads(value)["day"]) for key, value in records(broker, topic)]
    assert stored == [(each, each[0]) for each in ids]


def test_command_in_a_hint_shows_no_password(tmp_path, capsys):
    write_days(tmp_path, "", "Draft\n")

    with Broker(security=Security(users={"ann": "open & sesame"})) as secured:
        login = [word for name, value in secured.client_config("ann").items() for word in ("-X", f"{name}={value}")]
        main([*login, "pipeline", "load", str(tmp_path), "orders"])

    hint = capsys.readouterr().err
    assert "sasl.password=***" in hint
    assert "sesame" not in hint


@pytest.mark.parametrize(
    ("ending", "options", "message"),
    [
        ("Exported today,\n", (), "line 60002 looks like a note"),
        ("7,tea\n", ("--skip-footer=1",), "--skip-footer would lose line 60002"),
    ],
)
def test_end_of_a_file_of_several_chunks_is_compared_with_its_columns(load, tmp_path, *, ending, options, message):
    (file := tmp_path / "a.csv").write_text("id,item\n" + "1.5,green tea\n" * 60_000 + ending)
    assert message in load(file, *options)["message"]

    file.write_text("id,item\n" + "1.5,green tea\n" * 30_000 + "A7,cup\n" + "1.5,green tea\n" * 30_000 + "gift,\n")
    assert load(file)["records"] == 60_002


@pytest.mark.parametrize("name", ["a.tsv", "a.tsv.gz"])
def test_tsv_whose_values_have_commas_needs_no_flag(broker, topic, load, tmp_path, name):
    content = b"site\tx, y\nnorth\t4, 8\n"
    (tmp_path / "plain.tsv").write_bytes(content)
    (tmp_path / name).write_bytes(gzip.compress(content) if name.endswith("gz") else content)

    load(tmp_path / name)
    main(["-b", broker.bootstrap_servers, "produce", topic, "--format=csv", f"--file={tmp_path / 'plain.tsv'}"])

    assert [json.loads(value) for _, value in records(broker, topic)] == [{"site": "north", "x, y": "4, 8"}] * 2


def test_full_record_keeps_the_contents_and_drops_the_oldest_addresses():
    loads = [Loaded(f"{number:016}", f"/{'é' * 30}\udcff/{number}") for number in range(70)]

    metadata = encode_loads(loads)

    kept = decode_loads(metadata, group_id="g")
    assert len(metadata.encode()) <= 4096
    assert [each.contents for each in kept] == [each.contents for each in loads[-64:]]
    assert (kept[0].address, kept[-1]) == (None, loads[-1])


@pytest.mark.parametrize("metadata", ['{"v":2,"files":[]}', "[]", "text"])
def test_unreadable_record_is_rejected_instead_of_loading_the_file_again(metadata):
    with pytest.raises(DamageError):
        decode_loads(metadata, group_id="g")


def test_parquet_column_that_only_spark_can_read_is_rejected_by_name(load, tmp_path):
    schema = {"fields": [{"name": "waits", "type": {"type": "array", "elementType": "interval day"}}]}
    notes = {"org.apache.spark.sql.parquet.row.metadata": json.dumps(schema)}
    pq.write_table(pa.table({"waits": [[86_400_000_000]]}, metadata=notes), tmp_path / "a.parquet")

    assert "column waits " in load(tmp_path)["message"]


def test_file_that_was_empty_once_is_rejected_when_its_loaded_rows_change(load, tmp_path):
    file = tmp_path / "a.csv"
    for count in (0, 1):
        file.write_text("n\n" + "1\n" * count)
        assert load(file)["records"] == count
    file.write_text("n\n1\n2\n")

    assert load(file)["code"] == "input-changed"


@pytest.mark.parametrize("pattern", ["", "*.csv"])
def test_empty_directory_loads_nothing_with_a_warning(load, tmp_path, caplog, pattern):
    (tmp_path / "_SUCCESS").touch()

    report = load(tmp_path / pattern, "--infer-types")

    assert (report["files"], report["records"], report["is_skipped"]) == (0, 0, False)
    assert str(tmp_path) in caplog.text
    assert load(tmp_path / "missing" / pattern)["code"] == "usage"


def test_empty_day_does_not_stop_a_backfill(broker, topic, tmp_path):
    days = [tmp_path / "day=1", tmp_path / "day=2"]
    for day in days:
        day.mkdir()
    (days[1] / "a.csv").write_text("n\n1\n")

    assert main(["-b", broker.bootstrap_servers, "pipeline", "load", *map(str, days), topic]) == 0

    assert committed_values(broker.bootstrap_servers, topic) == [b'{"n":"1","day":"2"}']


def write_parts(directory, *parts, mode="overwrite"):
    """Write one file for each text, with a row for each character, under Spark's names. Return their pattern."""
    if mode == "overwrite":
        for file in directory.iterdir():
            file.unlink()
    write_id = uuid.uuid4()
    for number, rows in enumerate(parts):
        (directory / f"part-{number:05d}-{write_id}-c000.csv").write_text("\n".join(["n", *rows, ""]))
    return directory / f"*{write_id}*"


def test_directory_that_spark_overwrote_is_skipped_if_equal_and_rejected_otherwise(load, tmp_path):
    assert load(write_parts(tmp_path, ""), "--by-path")["records"] == 0
    assert load(write_parts(tmp_path, "12", "3"), "--by-path")["records"] == 3
    assert load(write_parts(tmp_path, "12", "3"), "--by-path")["is_skipped"]
    assert load(write_parts(tmp_path, "", "1", "23"), "--by-path")["code"] == "input-changed"
    assert load(tmp_path, "--by-path", "--new")["records"] == 3
    assert load(write_parts(tmp_path, "1", mode="append"), "--by-path")["records"] == 1
    assert load(tmp_path, "--by-path")["is_skipped"]


@pytest.mark.parametrize(("option", "count"), [("--moved", 0), ("--new", 3)])
def test_directory_that_spark_overwrote_is_rejected_until_one_load_decides(load, tmp_path, option, count):
    assert [load(write_parts(tmp_path, "12", "3", mode="append"))["records"] for _ in range(2)] == [3, 3]
    write_parts(tmp_path, "12", "3")

    assert option in load(tmp_path)["hint"]
    assert [load(tmp_path, *more)["records"] for more in ([option], [])] == [count, 0]


def test_overwrite_with_other_rows_is_not_skipped_as_moved(load, tmp_path):
    load(write_parts(tmp_path, "12"))

    assert "--new" in load(write_parts(tmp_path, "1", "2"), "--moved")["hint"]


@pytest.mark.parametrize(
    "count", [INPUTS_MAX + 1, pytest.param(200, marks=pytest.mark.slow), pytest.param(2_000, marks=pytest.mark.long)]
)
def test_retried_job_with_many_part_files_is_skipped_whatever_their_numbers(load, tmp_path, count):
    parts = [[str(number)] for number in range(count)]
    assert load(write_parts(tmp_path, *parts), "--by-path")["records"] == count

    assert load(write_parts(tmp_path, *reversed(parts)), "--by-path")["skipped_files"] == count


def test_contents_of_an_accepted_overwrite_can_be_appended_again(load, tmp_path):
    load(write_parts(tmp_path, "1"), "--by-path")
    load(write_parts(tmp_path, "2"), "--by-path", "--new")

    assert load(write_parts(tmp_path, "1", mode="append"), "--by-path")["records"] == 1
