"""The tasks of a distributed load, without a JVM."""

import io
import json
import threading
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from exactlog.cli.main import main
from exactlog.core.text.decoding import InputError
from exactlog.pipeline import Connection, InvalidOptionError, load_files
from exactlog.pipeline.load import job
from exactlog.pipeline.load.file_records import FileIdentity
from exactlog.pipeline.load.fingerprints import Fingerprints
from exactlog.pipeline.load.loaded_files import load_records
from exactlog.pipeline.write.batch_record import InputChangedError
from exactlog.testing import Broker
from tests.support.local_tasks import LocalTasks
from tests.support.written_topics import committed_values


@pytest.fixture
def broker():
    with Broker(config={"in.memory": True}) as running:
        yield running


@pytest.fixture
def load(broker, tmp_path, monkeypatch):
    monkeypatch.setattr(job, "SparkTasks", lambda tasks: tasks)
    for number in range(3):
        (tmp_path / f"{number}.csv").write_text(f"id\n{number}0\n{number}1\n")
    return partial(load_files, sources=tmp_path, bootstrap=broker.bootstrap_servers, topic="t")


def ids(broker):
    return sorted(json.loads(value)["id"] for value in committed_values(broker.bootstrap_servers, "t"))


def test_tasks_and_the_command_skip_each_others_files(broker, load, tmp_path):
    command = ["-b", broker.bootstrap_servers, "pipeline", "load", "--null", "NA"]
    assert main([*command, str(tmp_path / "1.csv"), "t"]) == 0

    report = load(LocalTasks(), nulls=["NA"])

    assert (report.records, report.files, report.skipped_files) == (4, 3, 1)
    assert main([*command, str(tmp_path), "t"]) == 0
    assert ids(broker) == ["00", "01", "10", "11", "20", "21"]


def test_bad_file_is_named_and_the_others_are_loaded_once_by_repeated_tasks(broker, load, tmp_path):
    (tmp_path / "1.csv").write_text('id\n10\n"11\n')

    with pytest.raises(InputError, match=r"^1\.csv: .*line 3"):
        load(LocalTasks(attempts=2))

    assert ids(broker) == ["00", "01", "20", "21"]


@pytest.mark.parametrize("wrong", [{"sources": []}, {"compression": "rar"}, {"unwrap": "debezium"}])
def test_invalid_argument_is_rejected_before_any_task(load, wrong):
    with pytest.raises(InvalidOptionError):
        load(None, **wrong)


@pytest.mark.slow
def test_speculative_attempt_does_not_fence_an_attempt_that_is_writing(broker):
    rows = pa.record_batch({"value": [b"x" * 100_000] * 10})
    write = partial(
        load_records,
        connection=Connection(broker.bootstrap_servers),
        topic="t",
        file=FileIdentity("/a", "a"),
        hashes=Fingerprints(io.BytesIO(b"a"), ""),
        warn=pytest.fail,
    )
    has_written = threading.Event()
    is_second_done = threading.Event()

    def slowly():
        yield from [rows] * 12  # This exceeds what a task may have in flight.
        has_written.set()
        is_second_done.wait(1)
        yield rows

    with ThreadPoolExecutor() as pool:
        first = pool.submit(write, slowly())
        assert has_written.wait(60)
        second = write([rows] * 13, is_repeated_task=True)
        is_second_done.set()

    assert (first.result().records, second.is_skipped) == (130, True)


def test_csv_options_apply_only_to_the_csv_files_of_a_directory(broker, load, tmp_path):
    (tmp_path / "0.csv").unlink()
    options = {"infer_types": True, "nulls": ["NA"], "separator": ";", "encoding": "latin-1"}
    load(LocalTasks(), **options)
    pq.write_table(pa.table({"id": [30]}), tmp_path / "3.parquet")
    (tmp_path / "4.jsonl").write_text('{"id": 40}\n')

    assert load(LocalTasks(), **options).records == 2

    assert load(LocalTasks(), sources=tmp_path / "3.parquet").is_skipped
    assert ids(broker) == [10, 11, 20, 21, 30, 40]
    assert load(LocalTasks(), sources=tmp_path / "4.jsonl", infer_types=True).is_skipped
    with pytest.raises(InputError):
        load(LocalTasks(), sources=tmp_path / "4.jsonl", file_format="jsonl", infer_types=True)


def test_advice_names_the_python_argument(load, caplog):
    load(LocalTasks())

    assert "infer_types=True" in caplog.text


def test_equal_file_elsewhere_fails_its_task_until_an_argument_decides(load, tmp_path, tmp_path_factory):
    load(LocalTasks())
    other = tmp_path_factory.mktemp("other")
    (other / "0.csv").write_bytes((tmp_path / "0.csv").read_bytes())
    (other / "1.csv").write_bytes((tmp_path / "1.csv").read_bytes())

    with pytest.raises(InputChangedError):
        load(LocalTasks(), sources=other)
    assert load(LocalTasks(), sources=other / "1.csv", moved=True).is_skipped
    assert load(LocalTasks(), sources=other, by_path=True).records == 2


def test_csv_arguments_state_the_table_and_the_report_shows_its_columns(broker, load, tmp_path):
    (tmp_path / "0.csv").write_text('"a",1\nTotal,1\nDraft\n')
    stated = {"columns": ["id", "n"], "quoting": "none", "skip_footer": 1, "skip_matching": ["Total,.*"]}

    assert load(LocalTasks(), sources=tmp_path / "0.csv", **stated).columns == ("id", "n")
    assert ids(broker) == ['"a"']


@pytest.mark.parametrize(
    "wrong", [{"quoting": "single"}, {"doubtful_rows": "skip"}, {"skip_matching": ["("]}, {"columns": ["a", "a"]}]
)
def test_invalid_csv_argument_is_rejected_before_any_task(load, wrong):
    with pytest.raises(InputError):
        load(None, **wrong)
