"""A read by path includes acknowledged records that have no delta version yet."""

from contextlib import closing

import pytest
from confluent_kafka import Producer
from pyspark.sql.types import BinaryType, LongType, StructType

from exactlog.core.model.errors import DamageError
from exactlog.pipeline.read import path_source
from exactlog.pipeline.read.batch_reader import BatchReader
from exactlog.pipeline.read.limited_stream_reader import StreamReader
from exactlog.testing import Broker
from tests.support.held_timers import hold_publications
from tests.support.partitions import batch_of
from tests.support.waiting import wait_until

SCHEMA = StructType().add("value", BinaryType()).add("delta_version", LongType()).add("row_seq", LongType())


@pytest.fixture
def broker(tmp_path):
    with Broker(data_dir=tmp_path) as running:
        running.create_topic("t", config={"segment.bytes": 2_000})
        yield running


@pytest.fixture
def unpublished(monkeypatch):
    """Keep the broker from publishing versions."""
    hold_publications(monkeypatch)
    monkeypatch.setattr(path_source, "PUBLICATION_WAIT_S", 0.01)


def producer_of(broker, **config):
    return Producer({"bootstrap.servers": broker.bootstrap_servers, "linger.ms": 0, "log_level": 0, **config})


def send(producer, *values):
    for value in values:
        producer.produce("t", value)
        assert producer.flush(60) == 0


def rows_of(reader, tasks):
    return [row for task in tasks for batch in reader.read(task) for row in batch.to_pylist()]


def values_in(path, **options):
    reader = BatchReader(SCHEMA, {"path": str(path), **options})
    return [row["value"] for row in rows_of(reader, reader.partitions())]


def test_read_beside_a_running_broker_includes_each_acknowledged_record(broker, tmp_path):
    producer = producer_of(broker)
    for count in range(1, 4):
        send(producer, b"x")
        assert values_in(tmp_path) == [b"x"] * count


@pytest.mark.usefixtures("unpublished")
def test_read_of_a_killed_broker_includes_the_tail_and_changes_no_file(broker, tmp_path):
    values = [b"%d" % number * 600 for number in range(8)]
    send(producer_of(broker), *values)
    broker.kill()
    files = {path: path.read_bytes() for path in tmp_path.rglob("*") if path.is_file()}
    reader = BatchReader(SCHEMA, {"path": str(tmp_path), "maxBytesPerPartition": "1k"})
    tasks = reader.partitions()
    expected = [{"value": value, "delta_version": None, "row_seq": row} for row, value in enumerate(values)]

    assert rows_of(reader, tasks) == expected
    assert values_in(tmp_path / "topic=t-part=0") == values
    assert values_in(tmp_path, versionAsOf="0") == []
    assert files == {path: path.read_bytes() for path in tmp_path.rglob("*") if path.is_file()}
    broker.restart()
    assert rows_of(reader, tasks) == expected


@pytest.mark.usefixtures("unpublished")
def test_tail_excludes_aborted_and_open_transactions(broker, tmp_path):
    producer = producer_of(broker, **{"transactional.id": "writer"})
    producer.init_transactions()
    for value, end in ((b"aborted", producer.abort_transaction), (b"committed", producer.commit_transaction)):
        producer.begin_transaction()
        send(producer, value)
        end()
    producer.begin_transaction()
    send(producer, b"open")
    broker.kill()

    assert values_in(tmp_path) == [b"committed"]
    assert values_in(tmp_path, isolation="read_uncommitted") == [b"aborted", b"committed", b"open"]


@pytest.mark.usefixtures("unpublished")
def test_tail_excludes_unacknowledged_bytes_and_takes_lost_ones_from_the_commit_journal(broker, tmp_path):
    send(producer_of(broker), b"acknowledged")
    broker.kill()
    (segment,) = (tmp_path / "topic=t-part=0").glob("*.log")
    stored = segment.read_bytes()
    following = bytearray(batch_of(b"never acknowledged"))
    following[:8], following[12:16] = (1).to_bytes(8), stored[12:16]  # its base offset and leader epoch

    segment.write_bytes(stored + following)
    assert values_in(tmp_path) == [b"acknowledged"]
    segment.write_bytes(b"")
    assert values_in(tmp_path) == [b"acknowledged"]
    assert segment.read_bytes() == b""


@pytest.mark.usefixtures("unpublished")
def test_tail_fails_if_no_file_has_the_acknowledged_bytes(broker, tmp_path):
    broker.create_topic("large")
    producer = producer_of(broker)
    producer.produce("large", bytes(100_000))  # The commit journal has only the checksum of a large write.
    assert producer.flush(60) == 0
    broker.kill()
    (segment,) = (tmp_path / "topic=large-part=0").glob("*.log")
    segment.write_bytes(b"")

    with pytest.raises(DamageError, match=segment.name):
        values_in(tmp_path)


@pytest.mark.parametrize("lost", ["*.log", "_delta_log/*1.json"])
def test_published_files_that_a_power_cut_emptied_are_read_from_the_commit_journal(broker, tmp_path, lost):
    send(producer_of(broker), b"acknowledged")
    directory = tmp_path / "topic=t-part=0"
    wait_until(lambda: list(directory.glob("_delta_log/*1.json")))
    broker.kill()
    next(directory.glob(lost)).write_bytes(b"")

    assert values_in(tmp_path) == [b"acknowledged"]


@pytest.mark.usefixtures("unpublished")
def test_stream_reads_the_tail_once_across_a_broker_restart(broker, tmp_path):
    def next_batch(start):
        reader = StreamReader(SCHEMA, {"path": str(tmp_path)})
        with closing(reader._opened()):
            start = start or reader.initialOffset()
            end = reader.latestOffset(start, reader.getDefaultReadLimit())
            return end, [row["value"] for row in rows_of(reader, reader.partitions(start, end))]

    send(producer_of(broker), b"a", b"b")
    broker.kill()
    position, first = next_batch(None)
    broker.restart()
    send(producer_of(broker), b"c")
    broker.kill()

    assert (first, next_batch(position)[1]) == ([b"a", b"b"], [b"c"])
