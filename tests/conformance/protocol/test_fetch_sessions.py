"""Fetch sessions (KIP-227): cached partitions, incremental responses, and how a session ends."""

import itertools
import uuid

import pytest

from exactlog.broker.apis import fetch
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.protocol.messages.delete_records import (
    DeleteRecordsPartition,
    DeleteRecordsRequest,
    DeleteRecordsTopic,
)
from exactlog.core.protocol.messages.delete_topics import DeleteTopicsRequest
from exactlog.core.protocol.messages.fetch import FetchPartition, FetchRequest, FetchTopic, ForgottenTopic
from exactlog.testing import Broker
from tests.support.raw_client import BY_ID, BY_NAME, RawClient, Topic, base_offsets, batch_of
from tests.support.waiting import wait_until
from tests.support.watching import RequestCount

BATCH = batch_of(b"v")
LONG_MS = 60_000
NO_SESSION = 0


class Reader:
    """A client that tracks only its session id and epoch."""

    def __init__(self, raw, version=BY_ID):
        self.raw = raw
        self.version = version
        self.session_id = NO_SESSION
        self.epochs = itertools.count()

    def send(self, *asked, forgotten=(), epoch=None, max_wait_ms=0, max_bytes=2**31 - 1):
        """Send a fetch for `(topic, partition, offset[, leader epoch])` tuples, and forget `(topic, partition)`s."""
        topics = tuple(
            FetchTopic(
                topic=topic.name,
                topic_id=topic.topic_id,
                partitions=(
                    FetchPartition(
                        partition=partition,
                        fetch_offset=offset,
                        partition_max_bytes=1_000_000,
                        current_leader_epoch=known_epoch[0] if known_epoch else -1,
                    ),
                ),
            )
            for topic, partition, offset, *known_epoch in asked
        )
        request = FetchRequest(
            max_wait_ms=max_wait_ms,
            min_bytes=1,
            max_bytes=max_bytes,
            session_id=self.session_id,
            session_epoch=next(self.epochs) if epoch is None else epoch,
            topics=topics,
            forgotten_topics_data=tuple(
                ForgottenTopic(topic=topic.name, topic_id=topic.topic_id, partitions=(partition,))
                for topic, partition in forgotten
            ),
        )
        self.raw.send(request, self.version)

    def receive(self):
        """Return a response as (error, {(topic, partition): (error, base offsets)})."""
        response = self.raw.receive()
        if response.session_id:
            self.session_id = response.session_id
        self.is_in_session = response.session_id != NO_SESSION
        self.order = [data.partition_index for of_topic in response.responses for data in of_topic.partitions]
        return ErrorCode(response.error_code), {
            (of_topic.topic or of_topic.topic_id, data.partition_index): (
                ErrorCode(data.error_code),
                base_offsets(data.records),
            )
            for of_topic in response.responses
            for data in of_topic.partitions
        }

    def fetch(self, *asked, **fields):
        self.send(*asked, **fields)
        return self.receive()

    def key(self, topic, partition):
        return (topic.topic_id if self.version >= BY_ID else topic.name, partition)


@pytest.fixture(params=[7, BY_NAME, BY_ID, 18])
def reader(raw, request):
    return Reader(raw, request.param)


@pytest.fixture
def topic(raw):
    return raw.create_topic(partitions=3)


OK = ErrorCode.NONE


# --- opening and continuing -----------------------------------------------------------------------------------------


def test_full_fetch_opens_a_session_and_later_ones_return_only_changes(reader, raw, topic):
    raw.produce(topic, BATCH, partition=0)
    at_first = reader.fetch((topic, 0, 0), (topic, 1, 0))
    assert reader.is_in_session

    nothing = reader.fetch((topic, 0, 1))
    raw.produce(topic, BATCH, partition=1)
    news = reader.fetch()

    assert at_first == (OK, {reader.key(topic, 0): (OK, [0]), reader.key(topic, 1): (OK, [])})
    assert nothing == (OK, {})
    assert news == (OK, {reader.key(topic, 1): (OK, [0])})
    assert reader.is_in_session


def test_records_are_returned_again_until_the_fetch_offset_moves(reader, raw, topic):
    raw.produce(topic, BATCH)
    reader.fetch((topic, 0, 0))

    assert reader.fetch() == (OK, {reader.key(topic, 0): (OK, [0])})


def test_incremental_fetch_waits_on_the_partitions_of_its_session(reader, broker, connect, topic):
    count = RequestCount(broker, "Fetch")
    reader.fetch((topic, 0, 0), (topic, 1, 0))
    reader.send(max_wait_ms=LONG_MS)
    count.wait_for(2)
    assert not reader.raw.has_response()

    connect().produce(topic, BATCH, partition=1)

    assert reader.receive() == (OK, {reader.key(topic, 1): (OK, [0])})


def test_moved_log_start_is_reported_once_without_records(reader, raw, topic):
    raw.produce(topic, BATCH)
    reader.fetch((topic, 0, 1))

    raw.delete_records(topic, 1)

    assert reader.fetch() == (OK, {reader.key(topic, 0): (OK, [])})
    assert reader.fetch() == (OK, {})


def test_forgotten_partition_is_no_longer_read(reader, raw, topic):
    reader.fetch((topic, 0, 0), (topic, 1, 0))
    for partition in range(2):
        raw.produce(topic, BATCH, partition=partition)

    assert reader.fetch(forgotten=[(topic, 0)]) == (OK, {reader.key(topic, 1): (OK, [0])})
    assert reader.fetch((topic, 1, 1), max_wait_ms=20) == (OK, {})


def test_partitions_can_be_added(reader, raw, topic):
    reader.fetch((topic, 0, 0))
    raw.produce(topic, BATCH, partition=2)

    assert reader.fetch((topic, 2, 0)) == (OK, {reader.key(topic, 2): (OK, [0])})


def test_partitions_take_turns_under_a_byte_limit(reader, raw, topic):
    reader.fetch(*((topic, index, 0) for index in range(3)))
    for partition in range(3):
        for _ in range(2):
            raw.produce(topic, BATCH, partition=partition)
    reader.fetch(max_bytes=1)  # also reports the new high watermarks of all three
    served = []

    for _ in range(5):
        _, response = reader.fetch(max_bytes=1)
        served += [partition for (_, partition), (_, batches) in response.items() if batches]

    assert served == [1, 2, 0, 1, 2]


def test_session_continues_on_another_connection(reader, raw, connect, topic):
    reader.fetch((topic, 0, 0))
    raw.produce(topic, BATCH)

    reader.raw = connect()

    assert reader.fetch() == (OK, {reader.key(topic, 0): (OK, [0])})


# --- rejected requests ----------------------------------------------------------------------------------------------


def test_each_session_epoch_is_accepted_once_and_in_order(reader, topic):
    reader.fetch((topic, 0, 0))

    assert reader.fetch(epoch=2) == (ErrorCode.INVALID_FETCH_SESSION_EPOCH, {})
    assert reader.fetch(epoch=1) == (OK, {})
    assert reader.fetch(epoch=1) == (ErrorCode.INVALID_FETCH_SESSION_EPOCH, {})
    assert reader.fetch(epoch=2) == (OK, {})


@pytest.mark.parametrize("epoch", [1, 5, -2])
def test_unknown_session_is_rejected(reader, topic, epoch):
    for session_id in (0, 77, -1):
        reader.session_id = session_id
        assert reader.fetch((topic, 0, 0), epoch=epoch) == (ErrorCode.FETCH_SESSION_ID_NOT_FOUND, {})


@pytest.mark.parametrize(("first", "then"), [(BY_NAME, BY_ID), (BY_ID, BY_NAME)])
def test_session_rejects_a_switch_between_topic_names_and_ids(raw, topic, first, then):
    reader = Reader(raw, first)
    reader.fetch((topic, 0, 0))

    reader.version = then
    assert reader.fetch(epoch=1) == (ErrorCode.FETCH_SESSION_TOPIC_ID_ERROR, {})
    reader.version = first
    assert reader.fetch(epoch=1) == (OK, {})


def test_waiting_fetch_is_rejected_once_its_session_has_moved_on(reader, broker, connect, raw, topic):
    count = RequestCount(broker, "Fetch")
    reader.fetch((topic, 0, 0))
    reader.send(max_wait_ms=LONG_MS)
    count.wait_for(2)
    hasty = Reader(connect(), reader.version)
    hasty.session_id = reader.session_id

    assert hasty.fetch(epoch=2) == (OK, {})
    raw_writer = connect()
    raw_writer.produce(topic, BATCH)

    assert reader.receive() == (ErrorCode.INVALID_FETCH_SESSION_EPOCH, {})


# --- closing a session ----------------------------------------------------------------------------------------------


@pytest.mark.parametrize("epoch", [-1, 0])
def test_full_fetch_closes_the_session_that_it_names(reader, topic, epoch):
    reader.fetch((topic, 0, 0))
    old = reader.session_id

    error, told = reader.fetch((topic, 1, 0), epoch=epoch)
    assert (error, list(told)) == (OK, [reader.key(topic, 1)])
    assert reader.is_in_session == (epoch == 0)

    reader.session_id = old
    assert reader.fetch(epoch=1) == (ErrorCode.FETCH_SESSION_ID_NOT_FOUND, {})


def test_session_closes_when_its_last_partition_is_forgotten(reader, topic):
    reader.fetch((topic, 0, 0))

    assert reader.fetch(forgotten=[(topic, 0)]) == (OK, {})
    assert not reader.is_in_session
    assert reader.fetch() == (ErrorCode.FETCH_SESSION_ID_NOT_FOUND, {})


@pytest.mark.parametrize("version", [4, 6])
def test_fetch_before_version_7_uses_no_session(raw, topic, version):
    raw.produce(topic, BATCH)
    part = FetchPartition(partition=0, partition_max_bytes=1_000)
    request = FetchRequest(min_bytes=1, topics=(FetchTopic(topic=topic.name, partitions=(part,)),))

    responses = [raw.ask(request, version) for _ in range(2)]

    assert [base_offsets(response.responses[0].partitions[0].records) for response in responses] == [[0], [0]]


def test_full_session_cache_serves_without_a_session_until_a_slot_expires():
    with Broker(config={"in.memory": True, "fetch.session.slots.max": 1}) as broker, RawClient(broker.port) as raw:
        topic = raw.create_topic()
        first, second = Reader(raw), Reader(raw)
        first.fetch((topic, 0, 0))
        error, told = second.fetch((topic, 0, 0))
        assert (error, list(told), second.is_in_session) == (OK, [second.key(topic, 0)], False)
        assert broker.metrics()["exactlog_fetch_sessions"] == 1

        broker.clock.advance_ms(120_001)
        second.fetch((topic, 0, 0), epoch=0)

        assert second.is_in_session
        assert first.fetch() == (ErrorCode.FETCH_SESSION_ID_NOT_FOUND, {})
        assert broker.metrics()["exactlog_fetch_session_evictions"] == 1


# --- cost -----------------------------------------------------------------------------------------------------------


@pytest.fixture
def reads(monkeypatch):
    """Record the index of each partition that a fetch reads."""
    found, read = [], fetch._Fetch._read_partition

    def recording(self, partition, part, **limits):
        found.append(part.partition)
        return read(self, partition, part, **limits)

    monkeypatch.setattr(fetch._Fetch, "_read_partition", recording)
    return found


def test_session_reads_only_the_partitions_that_changed(broker, raw, topic, reads):
    reader, fetches = Reader(raw), RequestCount(broker, "Fetch")
    reader.fetch(*((topic, partition, 0) for partition in range(3)))
    reads.clear()

    assert reader.fetch(max_wait_ms=5) == (OK, {})
    reader.send(max_wait_ms=LONG_MS)
    fetches.wait_for(3)
    with RawClient(broker.port) as other:
        other.produce(topic, BATCH, partition=1)

    assert reader.receive() == (OK, {reader.key(topic, 1): (OK, [0])})
    assert reads == [1]


def test_fetch_without_a_session_reads_an_unchanged_partition_once(broker, raw, topic, reads):
    reader, fetches = Reader(raw), RequestCount(broker, "Fetch")
    reader.send(*((topic, partition, 0) for partition in range(3)), epoch=-1, max_wait_ms=LONG_MS)
    fetches.wait_for(1)
    wait_until(lambda: len(reads) == 3)
    with RawClient(broker.port) as other:
        other.produce(topic, BATCH, partition=1)

    assert reader.receive() == (OK, {reader.key(topic, index): (OK, [0] if index == 1 else []) for index in range(3)})
    assert reads == [0, 1, 2, 1]


def test_idle_partition_reports_a_moved_log_start(raw, topic):
    raw.produce(topic, batch_of(b"a", b"b"))
    reader = Reader(raw)
    reader.fetch((topic, 0, 2))
    assert reader.fetch() == (OK, {})

    removal = DeleteRecordsTopic(name=topic.name, partitions=(DeleteRecordsPartition(partition_index=0, offset=1),))
    raw.ask(DeleteRecordsRequest(topics=(removal,)), 2)

    assert reader.fetch() == (OK, {reader.key(topic, 0): (OK, [])})


# --- partition errors -----------------------------------------------------------------------------------------------


def test_partition_error_is_returned_immediately_and_on_every_fetch(raw, topic):
    reader = Reader(raw)
    unknown = Topic("", uuid.uuid4())
    reader.fetch((topic, 0, 0), (topic, 1, 99))

    out_of_range = reader.fetch(max_wait_ms=LONG_MS)
    reader.fetch((unknown, 0, 0), forgotten=[(topic, 1)])

    assert out_of_range == (OK, {reader.key(topic, 1): (ErrorCode.OFFSET_OUT_OF_RANGE, [])})
    assert reader.fetch(max_wait_ms=20) == (OK, {reader.key(unknown, 0): (ErrorCode.UNKNOWN_TOPIC_ID, [])})


def delete(raw, topic):
    (deleted,) = raw.ask(DeleteTopicsRequest(topic_names=(topic.name,)), 5).responses
    assert deleted.error_code == 0


def test_topic_deleted_during_a_session_becomes_unknown(reader, raw, topic):
    reader.fetch((topic, 0, 0))

    delete(raw, topic)

    gone = (OK, {reader.key(topic, 0): (ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, [])})
    assert [reader.fetch() for _ in range(2)] == [gone, gone]


def test_session_by_name_finds_a_recreated_topic(raw, topic):
    reader = Reader(raw, BY_NAME)
    raw.produce(topic, BATCH)
    reader.fetch((topic, 0, 1))
    delete(raw, topic)

    raw.create_topic(topic.name)
    raw.produce(topic, BATCH)

    assert reader.fetch((topic, 0, 0)) == (OK, {reader.key(topic, 0): (OK, [0])})


# --- reading in turns -----------------------------------------------------------------------------------------------


@pytest.fixture
def filled(monkeypatch, raw):
    """A topic with one batch in each of three partitions, which a fetch reads in two turns."""
    monkeypatch.setattr(fetch, "READS_PER_TURN", 2)
    topic = raw.create_topic(partitions=4)
    for partition in range(3):
        raw.produce(topic, BATCH, partition=partition)
    raw.list_offset(topic, -1, partition=3)
    return topic


@pytest.mark.parametrize(("max_bytes", "count"), [(2**20, 3), (2 * len(BATCH), 2), (1, 1)])
def test_fetch_in_turns_keeps_the_order_and_the_byte_limit(raw, filled, max_bytes, count):
    reader = Reader(raw)
    _, found = reader.fetch(*[(filled, partition, 0) for partition in range(4)], max_bytes=max_bytes)
    assert list(found.values()) == [(OK, [0])] * count + [(OK, [])] * (4 - count)
    assert reader.order == [0, 1, 2, 3]


def test_fetch_in_turns_waits_for_min_bytes_and_then_returns_everything(broker, raw, filled):
    parts = tuple(FetchPartition(partition=index, partition_max_bytes=2**20) for index in range(4))
    topics = (FetchTopic(topic=filled.name, partitions=parts),)
    raw.send(FetchRequest(max_wait_ms=LONG_MS, min_bytes=4 * len(BATCH), topics=topics), BY_NAME)
    wait_until(lambda: broker._running_node().services.topics.open_partition(filled.name, 3).committed._watchers)
    with RawClient(broker.port) as other:
        other.produce(filled, BATCH, partition=3)
    assert list(Reader(raw).receive()[1].values()) == [(OK, [0])] * 4


def test_fetch_in_turns_returns_no_records_of_a_topic_that_was_deleted_between_them(monkeypatch, broker, raw, filled):
    last_turns = []
    monkeypatch.setattr(fetch._Fetch, "_execute_and_respond", lambda waiting: last_turns.extend([waiting]))
    reader = Reader(raw, BY_NAME)
    reader.send(*[(filled, partition, 0) for partition in range(3)])
    wait_until(lambda: last_turns)
    monkeypatch.undo()
    with RawClient(broker.port) as other:
        other.ask(DeleteTopicsRequest(topic_names=(filled.name,)), 5)

    async def continue_fetch():
        last_turns[0]._execute_and_respond()

    broker._thread.call(continue_fetch)
    assert list(reader.receive()[1].values()) == [(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, [])] * 3
