"""The stream reader on a data directory, called as Spark would call it and compared with the written records."""

import json
import pickle
import shutil
import tempfile
from dataclasses import dataclass, field
from pathlib import Path
from uuid import uuid4

import pytest
from hypothesis import given
from hypothesis import strategies as st
from pyspark.sql.streaming.datasource import ReadAllAvailable, ReadMaxRows, ReadMinRows

from exactlog.core.config.topic_configs import TopicConfig
from exactlog.core.model.errors import NotFoundError, UnsupportedError, VersionExpiredError, VersionUnknownError
from exactlog.core.model.ids import TopicPartition
from exactlog.pipeline.read.stream_offsets import (
    OtherLogError,
    StreamOffsetError,
    StreamRecordsRemovedError,
    StreamVersionExpiredError,
)
from exactlog.storage.deltalog.table_reader import TableReader, open_table
from exactlog.storage.fs.filesystem import OsFilesystem
from exactlog.storage.maintenance.vacuum import vacuum
from exactlog.testing import Broker
from tests.support.maintained_nodes import maintained
from tests.support.partitions import TOPIC_ID, DataDirectory
from tests.support.stream_queries import StreamQuery, through_json
from tests.support.transactions import TransactionalWriter

CONFIG = TopicConfig(segment_bytes=2_000, index_interval_bytes=200)
PARTITIONS = 2


@dataclass
class Written:
    """A partition's writer, and the records that it has written."""

    writer: TransactionalWriter
    end: int = 0
    seen: dict[int, bytes] = field(default_factory=dict)  # committed values by offset
    open: dict[int, dict[int, bytes]] = field(default_factory=dict)  # uncommitted values by producer


class Log:
    """A data directory that the test writes directly, without a broker."""

    def __init__(self, root, *, topic_id=TOPIC_ID):
        self.root = str(root)
        self.topic_id = topic_id
        self.disk = DataDirectory(OsFilesystem(), root=self.root, config=CONFIG)
        self.written = {}

    def add_partition(self, number, topic="orders"):
        place = TopicPartition(topic, number)
        self.disk.store.create(place, self.topic_id, config=CONFIG, created_ms=self.disk.clock.now_ms())
        log = self.disk.store.open(place, self.topic_id, CONFIG)
        self.written[place] = Written(TransactionalWriter(self.disk, log))
        return place

    def make_again(self, place):
        """Delete and recreate the topic."""
        shutil.rmtree(self.directory(place))
        self.disk.restart()
        self.topic_id = uuid4()
        return self.add_partition(place.partition, place.topic)

    def directory(self, place):
        return f"{self.root}/topic={place.topic}-part={place.partition}"

    def write_versions(self, place, count):
        """Write `count` versions of one record each."""
        for _ in range(count):
            self.write(place, 1)

    def remove_before(self, place, offset):
        self.disk.move_log_start(self.written[place].writer.partition, offset)

    def vacuum(self, place, *, versions_keep):
        """Expire old versions, and return the oldest one that remains."""
        report = vacuum(OsFilesystem(), self.directory(place), versions_keep=versions_keep)
        assert report.versions_expired, report
        return report.oldest_version

    def write(self, place, count, *, producer_id=None):
        written = self.written[place]
        values = [b"%d" % (written.end + n) for n in range(count)]
        records = dict(enumerate(values, written.end))
        if producer_id is None:
            written.writer.in_a_round(written.writer.plain, *values)
            written.seen |= records
        else:
            written.writer.in_a_round(written.writer.write, producer_id, *values)
            written.open.setdefault(producer_id, {}).update(records)
        written.end += count

    def finish(self, place, producer_id, *, is_commit):
        written = self.written[place]
        records = written.open.pop(producer_id, None)
        if records is None:
            return
        written.writer.in_a_round(written.writer.end, producer_id, is_commit=is_commit)
        written.end += 1
        if is_commit:
            written.seen |= records

    def finish_all(self):
        for place, written in self.written.items():
            for producer_id in list(written.open):
                self.finish(place, producer_id, is_commit=True)

    def rows(self, place):
        """Return all rows that a read_committed stream must return."""
        return [
            (place.topic, place.partition, offset, value, number)
            for number, (offset, value) in enumerate(sorted(self.written[place].seen.items()))
        ]

    def close(self):
        self.disk.close()


@pytest.fixture
def log(tmp_path):
    log = Log(tmp_path)
    yield log
    log.close()


def rows_of(query, place):
    return [row for row in query.rows if row[:2] == tuple(place)]


STEPS = st.lists(
    st.one_of(
        st.tuples(st.just("write"), st.integers(0, PARTITIONS - 1), st.integers(1, 8)),
        st.tuples(st.just("begin"), st.integers(0, PARTITIONS - 1), st.integers(1, 3)),
        st.tuples(st.just("commit"), st.integers(0, PARTITIONS - 1), st.integers(1, 3)),
        st.tuples(st.just("abort"), st.integers(0, PARTITIONS - 1), st.integers(1, 3)),
        st.tuples(st.just("batch"), st.sampled_from([None, "planned", "read"])),
        st.just(("join",)),
        st.just(("restart",)),
    ),
    min_size=4,
    max_size=20,
)


@given(steps=STEPS, rows_max=st.none() | st.integers(1, 12), bytes_max=st.none() | st.integers(1, 900))
def test_stream_returns_each_committed_row_once_and_in_order(steps, rows_max, bytes_max):
    limits = {"maxRowsPerTrigger": rows_max, "maxBytesPerTrigger": bytes_max}
    with tempfile.TemporaryDirectory() as folder:
        log = Log(folder)
        for number in range(PARTITIONS):
            log.add_partition(number)
        query = StreamQuery(path=folder, **{name: value for name, value in limits.items() if value})
        for step in steps:
            take(log, query, step)
        log.finish_all()
        while query.run_batch():
            pass
        assert query.run_batch() is False
        log.close()
        for place in log.written:
            assert rows_of(query, place) == log.rows(place)
        assert rows_max is None or all(len(batch) <= rows_max for batch in query.batches)


def take(log, query, step):
    places = sorted(log.written)
    match step:
        case "write", index, count:
            log.write(places[index], count)
        case "begin", index, producer_id:
            log.write(places[index], 2, producer_id=producer_id)
        case "commit" | "abort" as outcome, index, producer_id:
            log.finish(places[index], producer_id, is_commit=outcome == "commit")
        case "batch", dies:
            query.run_batch(dies=dies)
        case ("join",):
            log.write(log.add_partition(len(places)), 3)
        case ("restart",):
            query.restart()


# --- the starting position --------------------------------------------------------------------------------------------


def offset_of(query, number=0, topic="orders"):
    """Return a partition's entry in the newest committed offset."""
    return json.loads(query.committed[-1])["partitions"][topic][str(number)]


def values_of(query):
    return [int(row[3]) for row in query.rows]


def test_checkpoint_records_version_offset_and_rows(log):
    place = log.add_partition(0)
    log.write(place, 3)
    log.write(place, 4)
    query = StreamQuery(path=log.root, maxRowsPerTrigger=5)
    query.run_batch()
    assert offset_of(query) == {"version": 2, "offset": 5, "rows": 5, "epoch": 0, "stable": 7, "from": 0}
    query.run_batch()
    assert offset_of(query) == {"version": 2, "offset": 7, "rows": 7, "epoch": 0}
    assert json.loads(query.committed[-1])["topics"] == {"orders": str(TOPIC_ID)}


def test_rows_are_counted_only_if_row_seq_is_selected(log):
    place = log.add_partition(0)
    log.write(place, 3)
    query = StreamQuery(columns=("offset",), path=log.root)
    query.run_batch()
    assert offset_of(query) == {"version": 1, "offset": 3, "epoch": 0, "from": 0}
    log.write(place, 3)
    query.columns = ("offset", "row_seq")
    with pytest.raises(StreamOffsetError, match=r"topic orders, partition 0 .*counted .*offset 3"):
        query.restart().run_batch()


@pytest.mark.parametrize(
    ("start", "expected"), [(None, 9), ("earliest", 9), ("latest", 0), (0, 9), (1, 9), (2, 6), (3, 3)]
)
def test_stream_starts_at_starting_version(log, start, expected):
    place = log.add_partition(0)
    for _ in range(3):
        log.write(place, 3)
    query = StreamQuery(path=log.root, **({} if start is None else {"startingVersion": start}))
    query.run_batch()
    assert values_of(query) == list(range(9 - expected, 9))
    log.write(place, 2)
    query.run_batch()
    assert values_of(query) == list(range(9 - expected, 11))
    assert [row[4] for row in query.rows] == list(range(expected + 2))


def test_future_starting_version_is_rejected(log):
    log.add_partition(0)
    with pytest.raises(VersionUnknownError, match="topic orders, partition 0, version 4"):
        StreamQuery(path=log.root, startingVersion=4).run_batch()


def test_vacuumed_starting_version_is_rejected(log):
    place = log.add_partition(0)
    log.write_versions(place, 40)
    log.vacuum(place, versions_keep=5)
    with pytest.raises(VersionExpiredError, match="topic orders, partition 0, version 4"):
        StreamQuery(path=log.root, startingVersion=4).run_batch()
    query = StreamQuery(path=log.root)
    query.run_batch()
    assert values_of(query) == list(range(40))


@pytest.mark.parametrize("dies", ["planned", "read"])
def test_replayed_first_batch_keeps_its_start(log, dies):
    """On restart, `latest` would resolve to a later position."""
    place = log.add_partition(0)
    log.write(place, 3)
    query = StreamQuery(path=log.root, startingVersion="latest")
    query.run_batch()  # no rows yet
    log.write(place, 3)
    query.run_batch(dies=dies)
    log.write(place, 3)
    while query.run_batch():
        pass
    assert values_of(query) == [3, 4, 5, 6, 7, 8]


def test_crash_in_the_first_batch_loses_no_records(log):
    place = log.add_partition(0)
    log.write(place, 3)
    query = StreamQuery(path=log.root, startingVersion="latest").restart()
    start = through_json(query.reader.initialOffset())
    log.write(place, 3)
    query.planned.append(json.dumps(query.reader.latestOffset(start, ReadAllAvailable())))
    query.restart()
    log.write(place, 3)
    while query.run_batch():
        pass
    assert values_of(query) == [3, 4, 5, 6, 7, 8]


def test_starting_version_past_the_last_stable_offset_is_honored(log):
    place = log.add_partition(0)
    log.write(place, 2, producer_id=1)
    log.write(place, 3)
    query = StreamQuery(path=log.root, startingVersion=2)
    query.run_batch()
    assert query.rows == []
    log.finish(place, 1, is_commit=True)
    query.run_batch()
    assert values_of(query) == [2, 3, 4]


# --- limits ------------------------------------------------------------------------------------------------------


def test_available_now_respects_the_limit_and_excludes_later_records(log):
    places = [log.add_partition(number) for number in range(2)]
    for place in places:
        log.write(place, 25)
    query = StreamQuery(path=log.root, maxRowsPerTrigger=10)
    query.restart().reader.prepareForTriggerAvailableNow()
    for place in places:
        log.write(place, 25)
    late = log.add_partition(2)
    log.write(late, 5)
    while query.run_batch():
        pass
    assert [len(batch) for batch in query.batches] == [10] * 5
    assert all({row[1] for row in batch} == {0, 1} for batch in query.batches)
    query.restart()
    assert query.run_available() == 6
    for place in [*places, late]:
        assert rows_of(query, place) == log.rows(place)
    assert query.run_available() == 0


@pytest.mark.parametrize("expired", [2, 5])
def test_new_topic_starts_at_its_oldest_records_without_a_loss(log, expired):
    log.write(log.add_partition(0), 1)
    query = StreamQuery(("topic", "partition", "offset"), path=log.root)
    query.run_available()
    busy, quiet = (log.add_partition(number, "refunds") for number in range(2))
    log.write(busy, 1)
    log.write(quiet, 5)
    log.remove_before(quiet, expired)

    query.run_available()
    log.write(quiet, 1)
    query.run_available()

    assert query.rows == [("orders", 0, 0), ("refunds", 0, 0), *(("refunds", 1, each) for each in range(expired, 6))]


def test_row_limit_below_the_partition_count_advances_all_partitions(log):
    for number in range(3):
        log.write(log.add_partition(number), 4)
    query = StreamQuery(path=log.root, maxRowsPerTrigger=1)
    for _ in range(6):
        query.run_batch()
    assert [len(batch) for batch in query.batches] == [1] * 6
    assert {row[1] for row in query.rows} == {0, 1, 2}


@pytest.mark.parametrize(
    "limit", [{"maxOffsetsPerTrigger": 40}, {"maxRowsPerTrigger": 40}, {"maxBytesPerTrigger": 900}]
)
def test_quiet_partition_does_not_run_ahead_of_a_busy_one(log, limit):
    busy, quiet = map(log.add_partition, range(2))
    for place in (busy, busy, busy, quiet):
        log.write(place, 50)
    query = StreamQuery(path=log.root, **limit)
    while query.run_batch():
        partitions = [row[1] for row in query.rows]
        assert partitions.count(0) / 150 == pytest.approx(partitions.count(1) / 50, abs=0.05)
        assert query.reader.reportLatestOffset()["offset_lag"] == 200 - len(partitions)
    assert len(query.batches) > 2


def test_byte_limit_is_respected(log):
    places = [log.add_partition(number) for number in range(2)]
    for place in places:
        for _ in range(30):
            log.write(place, 2)
    query = StreamQuery(path=log.root, maxBytesPerTrigger=1_000)
    count = query.run_available()
    table = open_table(Path(log.root, "topic=orders-part=0"))
    size = table.size_between(0, 60)
    assert count >= 2 * size / 1_000
    for batch in query.batches:
        assert len(batch) * size / 60 <= 1_000


def test_record_above_the_byte_limit_is_still_read(log):
    log.write(log.add_partition(0), 3)
    query = StreamQuery(path=log.root, maxBytesPerTrigger=1)
    assert query.run_available() == 3
    assert [len(batch) for batch in query.batches] == [1, 1, 1]


def test_row_and_byte_limits_apply_together(log):
    place = log.add_partition(0)
    for _ in range(10):
        log.write(place, 10)
    query = StreamQuery(path=log.root, maxRowsPerTrigger=35, maxBytesPerTrigger=500)
    query.run_available()
    assert max(len(batch) for batch in query.batches) < 35
    query = StreamQuery(path=log.root, maxRowsPerTrigger=5, maxBytesPerTrigger=100_000)
    query.run_available()
    assert max(len(batch) for batch in query.batches) == 5


def test_read_all_available_ignores_the_default_limit(log):
    place = log.add_partition(0)
    log.write(place, 9)
    reader = StreamQuery(path=log.root, maxRowsPerTrigger=2).restart().reader
    assert reader.getDefaultReadLimit() == ReadMaxRows(2)
    end = reader.latestOffset(through_json(reader.initialOffset()), ReadAllAvailable())
    assert end["partitions"]["orders"]["0"]["offset"] == 9
    assert reader.reportLatestOffset()["partitions"]["orders"]["0"] == {"version": 1, "offset": 9}
    with pytest.raises(UnsupportedError, match="ReadMinRows"):
        reader.latestOffset(end, ReadMinRows(2))


# --- tasks -------------------------------------------------------------------------------------------------------


def tasks_of(query):
    start, end = (json.loads(text) for text in [json.dumps(query.reader.initialOffset()), query.committed[0]])
    return query.reader.partitions(start, end)


def test_many_small_segments_are_one_task(log):
    place = log.add_partition(0)
    log.write_versions(place, 120)
    assert len(open_table(Path(log.root, "topic=orders-part=0")).snapshot().segments) > 3
    query = StreamQuery(path=log.root)
    query.run_batch()
    (task,) = tasks_of(query)
    assert [(piece.start_offset, piece.end_offset) for piece in task.pieces] == [(0, 120)]
    assert len(pickle.dumps(task)) < 1_000


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ({}, [[0, 1, 2]]),
        ({"minPartitions": 2}, [[0], [1], [2]]),
        ({"maxRecordsPerPartition": 4}, [[0, 1], [2]]),
        ({"maxBytesPerPartition": 1}, [[0], [0], [1], [1], [2], [2]]),
    ],
)
def test_small_partitions_share_a_task_within_its_limits(log, options, expected):
    partitions = [log.add_partition(number) for number in range(3)]
    for partition in partitions:
        log.write_versions(partition, 2)
    query = StreamQuery(path=log.root, **options)
    query.run_batch()
    assert [[piece.partition for piece in task.pieces] for task in tasks_of(query)] == expected
    assert [rows_of(query, partition) for partition in partitions] == list(map(log.rows, partitions))


def test_large_batch_is_split_into_tasks_with_continuous_row_seq(log):
    place = log.add_partition(0)
    log.write_versions(place, 60)
    query = StreamQuery(path=log.root, maxBytesPerPartition=1_000)
    query.run_batch()
    assert len(tasks_of(query)) > 3
    assert rows_of(query, place) == log.rows(place)


def test_driver_reads_only_new_delta_log_entries_between_batches(log, monkeypatch):
    place = log.add_partition(0)
    log.write_versions(place, 30)
    query = StreamQuery(path=log.root).restart()
    query.run_batch()
    monkeypatch.setattr(TableReader, "_load", lambda _: pytest.fail("the table was opened anew"))
    monkeypatch.setattr(query, "read", query.reader.partitions)  # skip the workers, which do open the table
    for _ in range(3):
        assert not query.run_batch()
        log.write(place, 3)
        assert query.run_batch()


# --- errors -----------------------------------------------------------------------------------------------------------


def test_deleted_unread_records_fail_the_stream(log):
    place = log.add_partition(0)
    log.write(place, 5)
    query = StreamQuery(path=log.root)
    query.run_batch()
    log.write(place, 5)
    log.remove_before(place, 8)
    with pytest.raises(
        StreamRecordsRemovedError,
        match=r"offset 5 .*version 1 .*topic orders, partition 0, .*offsets 5 to 7 ",
    ) as told:
        query.run_batch()
    assert "new checkpoint" in told.value.hint
    assert len(query.planned) == 1  # no unreadable batch was planned


def test_records_deleted_after_reading_are_no_loss(log):
    place = log.add_partition(0)
    log.write(place, 5)
    query = StreamQuery(path=log.root)
    query.run_batch()
    log.remove_before(place, 5)
    log.write(place, 5)
    query.restart().run_batch()
    assert values_of(query) == list(range(10))


def test_records_deleted_from_a_planned_batch_fail_the_stream(log):
    place = log.add_partition(0)
    log.write(place, 5)
    query = StreamQuery(path=log.root)
    query.run_batch(dies="planned")
    log.remove_before(place, 3)
    with pytest.raises(StreamRecordsRemovedError, match=r"offset 0 .*partition 0, .*offsets 0 to 2 "):
        query.run_batch()


def test_vacuumed_unread_versions_fail_the_stream(log):
    place = log.add_partition(0)
    log.write_versions(place, 5)
    query = StreamQuery(path=log.root)
    query.run_batch()
    log.write_versions(place, 60)
    oldest = log.vacuum(place, versions_keep=5)
    with pytest.raises(
        StreamVersionExpiredError,
        match=f"offset 5 .*version 5 .*topic orders, partition 0, .*before {oldest} ",
    ) as told:
        query.restart().run_batch()
    assert f"startingVersion {oldest}" in told.value.hint


async def test_stream_continues_after_a_broker_compacts_its_records_and_expires_their_versions(tmp_path):
    async with maintained(tmp_path, filesystem=OsFilesystem()) as node:
        await node.write(b"a", b"100")
        query = StreamQuery(path=str(tmp_path))
        query.run_batch()
        await node.write_rounds(12)
        await node.clean()
        await node.sweep()
        await node.retain()
        assert node.table().oldest_version > 1
        query.restart().run_batch()
    assert values_of(query) == [100, 10, 11, 11]


def test_versions_before_the_next_one_may_be_vacuumed(log):
    place = log.add_partition(0)
    log.write_versions(place, 60)
    oldest = vacuum(OsFilesystem(), log.directory(place), versions_keep=5, dry_run=True).oldest_version
    query = StreamQuery(path=log.root, maxRowsPerTrigger=oldest - 1)
    query.run_batch()
    assert offset_of(query)["version"] == oldest - 1
    assert log.vacuum(place, versions_keep=5) == oldest
    while query.restart().run_batch():
        pass
    assert values_of(query) == list(range(60))


def test_versions_vacuumed_after_reading_are_no_loss(log):
    place = log.add_partition(0)
    log.write_versions(place, 60)
    query = StreamQuery(path=log.root)
    query.run_batch()
    log.vacuum(place, versions_keep=5)
    log.write_versions(place, 3)
    query.restart().run_batch()
    assert values_of(query) == list(range(63))


def test_planned_batch_is_replayed_after_its_version_is_vacuumed(log):
    place = log.add_partition(0)
    log.write_versions(place, 5)
    query = StreamQuery(path=log.root)
    query.run_batch(dies="planned")
    log.write_versions(place, 60)
    log.vacuum(place, versions_keep=5)
    query.run_batch()
    assert values_of(query) == list(range(5))


def test_recreated_topic_fails_the_stream(log):
    place = log.add_partition(0)
    log.write(place, 5)
    query = StreamQuery(path=log.root)
    query.run_batch()
    log.make_again(place)
    log.write(place, 9)
    with pytest.raises(OtherLogError, match=r"topic orders .*recreated.* offset 5 .*version 1"):
        query.run_batch()  # the reader still has the old table open
    with pytest.raises(OtherLogError, match=r"topic orders .*recreated.* offset 5 .*version 1"):
        query.restart().run_batch()


def test_topic_recreated_between_planning_and_reading_fails_the_task(log):
    place = log.add_partition(0)
    log.write(place, 5)
    query = StreamQuery(path=log.root).restart()
    start = through_json(query.reader.initialOffset())
    (task,) = query.reader.partitions(start, through_json(query.reader.latestOffset(start, ReadAllAvailable())))
    log.make_again(place)
    log.write(place, 9)
    with pytest.raises(OtherLogError, match=r"offset 0 .*topic orders, partition 0, .*recreated"):
        list(query.reader.read(task))


def test_deleted_topic_fails_the_stream(log):
    for topic in ("orders", "payments"):
        log.write(log.add_partition(0, topic), 5)
    query = StreamQuery(path=log.root)
    query.run_batch()
    shutil.rmtree(Path(log.root, "topic=orders-part=0"))
    with pytest.raises(NotFoundError, match=r"topic orders, partition 0.*offset 5 of version 1") as told:
        query.run_batch()
    assert "option topics" in told.value.hint


def test_deselected_topic_keeps_its_position(log):
    orders, payments = (log.add_partition(0, topic) for topic in ("orders", "payments"))
    for place in (orders, payments):
        log.write(place, 5)
    query = StreamQuery(path=log.root)
    query.run_batch()
    for place in (orders, payments):
        log.write(place, 5)
    query.restart(topics="payments").run_batch()
    assert offset_of(query, topic="orders")["offset"] == 5
    query.restart(topics="orders,payments").run_batch()
    for place in (orders, payments):
        assert rows_of(query, place) == log.rows(place)


def test_other_data_directory_is_rejected(log, tmp_path):
    place = log.add_partition(0)
    log.write(place, 5)
    query = StreamQuery(path=log.root)
    query.run_batch()
    other = Log(tmp_path / "other", topic_id=uuid4())
    other.write(other.add_partition(0), 9)
    with pytest.raises(OtherLogError, match=r"topic orders .*recreated"):
        query.restart(path=other.root).run_batch()
    other.close()


def test_log_shorter_than_the_checkpoint_is_rejected(log, tmp_path):
    place = log.add_partition(0)
    log.write(place, 5)
    shutil.copytree(log.root, tmp_path / "copy")
    log.write(place, 5)
    query = StreamQuery(path=log.root)
    query.run_batch()
    with pytest.raises(OtherLogError, match=r"offset 10 .*version 2 .*topic orders, partition 0, .* offset 5"):
        query.restart(path=tmp_path / "copy").run_batch()


def test_directory_checkpoint_is_rejected_for_a_broker():
    kept = {"v": 1, "partitions": {"orders": {"0": {"offset": 5, "version": 2}}}}
    with Broker(config={"in.memory": True}) as broker:
        reader = StreamQuery(bootstrap=broker.bootstrap_servers).restart().reader
        with pytest.raises(OtherLogError, match=r"directory.*broker"):
            reader.latestOffset(kept, ReadAllAvailable())
        reader.stop()


def test_offset_of_another_source_is_rejected(log):
    log.add_partition(0)
    reader = StreamQuery(path=log.root).restart().reader
    with pytest.raises(StreamOffsetError, match="exactlog stream"):
        reader.latestOffset({"orders": {"0": 5}}, ReadAllAvailable())


# --- transactions ------------------------------------------------------------------------------------------------


def test_batch_ends_at_the_last_stable_offset(log):
    """Covers SPARK-24720, where a job ended its range at the high watermark and waited for unreadable records."""
    place = log.add_partition(0)
    log.write(place, 3)
    log.write(place, 2, producer_id=1)
    log.write(place, 4)
    query = StreamQuery(path=log.root)
    assert query.run_available() == 1
    assert values_of(query) == [0, 1, 2]
    assert query.run_available() == 0
    log.finish(place, 1, is_commit=True)
    assert query.run_available() == 1
    assert rows_of(query, place) == log.rows(place)


def test_range_of_only_markers_and_aborted_records_is_skipped(log):
    """Covers SPARK-25005, where a range that starts or ends with markers looked like data loss or was refetched."""
    place = log.add_partition(0)
    log.write(place, 3, producer_id=1)
    log.finish(place, 1, is_commit=False)
    query = StreamQuery(path=log.root)
    assert query.run_available() == 1
    assert query.rows == []
    log.write(place, 2, producer_id=1)
    log.finish(place, 1, is_commit=True)
    assert query.run_available() == 1
    assert rows_of(query, place) == log.rows(place)
    assert query.run_available() == 0


def test_transaction_across_batches_is_read_once(log):
    place = log.add_partition(0)
    log.write(place, 6, producer_id=1)
    log.write(place, 6, producer_id=1)
    log.finish(place, 1, is_commit=True)
    log.write(place, 6, producer_id=2)
    log.finish(place, 2, is_commit=False)
    query = StreamQuery(path=log.root, maxRowsPerTrigger=4)
    assert query.run_available() == 5
    assert [len(batch) for batch in query.batches] == [4, 4, 4, 0, 0]
    assert rows_of(query, place) == log.rows(place)


def test_switch_to_read_committed_waits_at_the_current_position(log):
    place = log.add_partition(0)
    log.write(place, 2, producer_id=1)
    query = StreamQuery(path=log.root, isolation="read_uncommitted")
    query.run_batch()
    assert len(query.rows) == 2
    query.restart(isolation="read_committed")
    assert not query.run_batch()
    log.finish(place, 1, is_commit=True)
    log.write(place, 1)
    query.run_batch()
    assert rows_of(query, place) == log.rows(place)
