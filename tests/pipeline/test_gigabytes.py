"""Every job handles a gigabyte in a default session with eight task slots, and keeps each row's content and order."""

import json
import shutil
import subprocess
import sys
from zlib import crc32

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from deltalake import DeltaTable

from exactlog.journal import Journals
from exactlog.pipeline import read_arrow
from exactlog.pipeline.write.task_writer import commit_task
from exactlog.pipeline.write.write_options import WriteOptions
from exactlog.testing import Broker
from tests.peers.gate import skip_without_peer
from tests.peers.toolchain import PROJECT, require_tools
from tests.pipeline import gigabyte_program
from tests.pipeline.gigabyte_program import PARTITIONS, Shape

pytestmark = [pytest.mark.peer, pytest.mark.timeout(1800), pytest.mark.xdist_group("own_spark")]

JOURNALS = 40
SHAPES = [
    pytest.param(Shape(slots=8, row_bytes=10_000), id="8 slots"),
    pytest.param(Shape(slots=16, row_bytes=500_000), id="16 slots", marks=pytest.mark.long),
]


@pytest.fixture(scope="module", params=SHAPES)
def shape(request):
    with skip_without_peer():
        require_tools("java")
    return request.param


def value_of(shape, number):
    return f'{{"id":{number},"note":"{shape.note(number)}"}}'


def in_batches(shape, numbers):
    count = 500_000 // shape.row_bytes
    return (numbers[start : start + count] for start in range(0, len(numbers), count))


@pytest.fixture(scope="module")
def source(shape):
    """A broker whose topic has each row in the partition `id % PARTITIONS`."""
    batches = (
        pa.record_batch(
            {
                "key": [str(number % shape.key_count) for number in numbers],
                "value": [value_of(shape, number) for number in numbers],
                "partition": [partition] * len(numbers),
            }
        )
        for partition in range(PARTITIONS)
        for numbers in in_batches(shape, range(partition, shape.count, PARTITIONS))
    )
    with Broker() as broker:
        broker.create_topic("source", PARTITIONS)
        commit_task(WriteOptions(bootstrap=broker.bootstrap_servers, topic="source"), "fill", batches, spread_from=0)
        yield broker


@pytest.fixture
def target(shape):
    with Broker() as broker:
        broker.create_topic("target", shape.slots)
        yield broker


@pytest.fixture
def run(shape, target, tmp_path):
    def run_job(job, source=target, *, session="default"):
        arguments = [job, session, tmp_path, source.bootstrap_servers, target.bootstrap_servers, *map(str, shape)]
        subprocess.run([sys.executable, "-m", gigabyte_program.__name__, *arguments], cwd=PROJECT, check=True)

    yield run_job
    shutil.rmtree(tmp_path)  # pytest would keep the gigabytes of its last three runs.


def assert_rows(rows, shape, *, first=0):
    found = sorted((row["id"], crc32(row["note"].encode())) for row in rows)
    expected = [(number, crc32(shape.note(number).encode())) for number in range(first, shape.count)]
    assert len(found) == len(expected)
    assert [pair for pair in zip(found, expected, strict=True) if pair[0] != pair[1]][:5] == []


def ordered_rows(target, *, sequences):
    """Yield the target's rows. In each partition, the ids with the same remainder by `sequences` must rise."""
    newest = {}
    for batch in read_arrow(bootstrap=target.bootstrap_servers, topics=["target"], columns=["partition", "value"]):
        for record in batch.to_pylist():
            row = json.loads(record["value"])
            sequence = record["partition"], row["id"] % sequences
            assert row["id"] > newest.get(sequence, -1)
            newest[sequence] = row["id"]
            yield row


def table_rows(folder, *columns):
    for file in DeltaTable(folder / "target").file_uris():
        with pq.ParquetFile(file) as opened:
            for batch in opened.iter_batches(100, columns=list(columns)):
                yield from batch.to_pylist()


@pytest.mark.parametrize("session", ["default", "plain"])
@pytest.mark.parametrize("job", ["write", "ordered_write", "burst"])
def test_exactly_once_write_keeps_the_order_of_its_frame(run, shape, target, job, session):
    run(job, session=session)

    assert_rows(ordered_rows(target, sequences=1), shape)


def test_plain_write_of_two_gigabytes_keeps_the_order_with_a_heap_of_one(run, shape, target, monkeypatch):
    monkeypatch.setenv("SPARK_DRIVER_MEMORY", "1g")

    run("plain_write")

    assert_rows(ordered_rows(target, sequences=1), shape)


@pytest.mark.parametrize("job", ["stream", "ported_write", "copy"])
def test_job_between_topics_keeps_the_order_of_each_partition(run, shape, source, target, job):
    run(job, source)

    assert_rows(ordered_rows(target, sequences=PARTITIONS), shape)


def test_load_keeps_the_order_of_each_file(run, shape, target, tmp_path):
    (tmp_path / "files").mkdir()
    for first in range(shape.slots):
        with (tmp_path / "files" / f"{first}.jsonl").open("w") as file:
            file.writelines(f"{value_of(shape, number)}\n" for number in range(first, shape.count, shape.slots))

    run("load")

    assert_rows(ordered_rows(target, sequences=shape.slots), shape)


@pytest.mark.parametrize("job", ["export", "transform", "upsert"])
def test_table_has_each_row_or_the_newest_of_each_key(run, shape, source, tmp_path, job):
    run(job, source)

    assert_rows(
        table_rows(tmp_path, "id", "note"), shape, first=shape.count - shape.key_count if job == "upsert" else 0
    )


def test_replicated_and_exported_journals_have_each_event_at_its_number(run, shape, target, tmp_path):
    def events():
        for row in table_rows(tmp_path, "seq_nr", "payload_txt"):
            event = json.loads(row["payload_txt"])
            assert row["seq_nr"] == event["id"] // JOURNALS + 1
            yield event

    target.create_topic("journals", shape.slots, {"retention.ms": -1})
    with Journals.open_sync(target.bootstrap_servers) as journals:
        for first in range(JOURNALS):
            for numbers in in_batches(shape, range(first, shape.count, JOURNALS)):
                journals["journals", str(first)].append([{"id": each, "note": shape.note(each)} for each in numbers])

    run("journals")

    assert_rows(events(), shape)
