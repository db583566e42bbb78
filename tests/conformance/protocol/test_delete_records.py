"""DeleteRecords moves the log start offset as in Apache Kafka (KIP-107), and responds once the change is durable."""

import errno

import pytest

from exactlog.core.codec.compression import Compression
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.protocol.messages.delete_records import (
    DeleteRecordsPartition,
    DeleteRecordsRequest,
    DeleteRecordsTopic,
)
from exactlog.core.protocol.messages.delete_topics import DeleteTopicsRequest
from exactlog.core.record.batch_builder import NewRecord, build_batch
from exactlog.testing import Broker
from tests.support.faulty_broker import FaultyBroker
from tests.support.raw_client import BY_NAME, RawClient, Topic, batch_of, offsets_and_values, produce_request
from tests.support.waiting import wait_until
from tests.support.watching import RequestCount

pytestmark = pytest.mark.both_engines

EARLIEST = -2
HIGH_WATERMARK = -1


def told(response):
    return ErrorCode(response.error_code), response.low_watermark


def deletion(*offsets):
    """Build a request from `(topic, partition, offset)` tuples, with one topic entry for each."""
    topics = tuple(
        DeleteRecordsTopic(name=name, partitions=(DeleteRecordsPartition(partition_index=index, offset=offset),))
        for name, index, offset in offsets
    )
    return DeleteRecordsRequest(topics=topics, timeout_ms=10_000)


def all_told(response):
    return [
        (of_topic.name, of_partition.partition_index, *told(of_partition))
        for of_topic in response.topics
        for of_partition in of_topic.partitions
    ]


def filled(raw, *, count=3, **config):
    """Create a topic with `count` records, one per batch."""
    topic = raw.create_topic(**config)
    for index in range(count):
        wait_until(
            lambda index=index: (
                not raw.produce(topic, build_batch([NewRecord(b"%d" % index, b"k", timestamp_ms=1)])).error_code
            )
        )
    return topic


@pytest.mark.parametrize("version", range(3))
def test_log_start_moves_to_the_requested_offset(raw, version):
    topic = filled(raw)

    response = raw.delete_records(topic, 2, version=version)

    assert told(response) == (ErrorCode.NONE, 2)
    assert raw.list_offset(topic, EARLIEST).offset == 2
    fetched = raw.fetch(topic, 2)
    assert (fetched.log_start_offset, fetched.high_watermark) == (2, 3)
    assert offsets_and_values(fetched.records) == [(2, b"2")]
    assert raw.fetch(topic, 1).error_code == ErrorCode.OFFSET_OUT_OF_RANGE
    assert raw.produce(topic, batch_of(b"more")).log_start_offset == 2


def test_log_start_may_be_inside_a_batch(raw, topic):
    raw.produce(topic, batch_of(b"a", b"b", b"c", compression=Compression.GZIP))

    assert told(raw.delete_records(topic, 1)) == (ErrorCode.NONE, 1)

    assert raw.fetch(topic, 0).error_code == ErrorCode.OFFSET_OUT_OF_RANGE
    assert raw.fetch(topic, 1).error_code == ErrorCode.NONE


def test_offset_minus_one_deletes_everything_up_to_the_high_watermark(raw):
    topic = filled(raw)

    assert told(raw.delete_records(topic, HIGH_WATERMARK)) == (ErrorCode.NONE, 3)

    assert bytes(raw.fetch(topic, 3).records) == b""
    assert raw.produce(topic, batch_of(b"next")).base_offset == 3
    assert offsets_and_values(raw.fetch(topic, 3).records) == [(3, b"next")]


def test_each_partition_gets_its_own_result(raw):
    topic, other = raw.create_topic(partitions=3), filled(raw)
    for partition in range(3):
        raw.produce(topic, batch_of(b"a", b"b"), partition=partition)

    response = raw.ask(
        deletion(
            (topic.name, 2, 1),
            ("no-such-topic", 0, 0),
            (topic.name, 1, 3),
            (other.name, 0, HIGH_WATERMARK),
            (topic.name, 3, 0),
            (topic.name, 0, 2),
        ),
        2,
    )

    assert all_told(response) == [
        (topic.name, 2, ErrorCode.NONE, 1),
        (topic.name, 1, ErrorCode.OFFSET_OUT_OF_RANGE, -1),
        (topic.name, 3, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, -1),
        (topic.name, 0, ErrorCode.NONE, 2),
        ("no-such-topic", 0, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, -1),
        (other.name, 0, ErrorCode.NONE, 3),
    ]
    assert [raw.list_offset(topic, EARLIEST, partition=index).offset for index in range(3)] == [2, 0, 1]


def test_request_without_topics_gets_an_empty_response(raw):
    assert raw.ask(DeleteRecordsRequest(), 2).topics == ()


def story(raw):
    """Return a broker's responses for every kind of offset and topic, in request order."""
    topic = filled(raw)
    responses = [
        (*told(raw.delete_records(topic, offset)), raw.list_offset(topic, EARLIEST).offset)
        for offset in (1, 0, 1, 4, -2, 2, HIGH_WATERMARK, 3, 2, 4)
    ]
    responses.append(told(raw.delete_records(topic, 0, partition=1)))
    responses += [told(raw.delete_records(Topic(name, None), 0)) for name in ("no-such-topic", "", "in valid")]
    twice = filled(raw)
    for offsets in ((1, 2, 9), (9, 2)):
        named = raw.ask(deletion(*((twice.name, 0, offset) for offset in offsets)), 2)
        responses.append([told(of_partition) for of_topic in named.topics for of_partition in of_topic.partitions])
    for policy in ("compact", "compact,delete", "delete"):
        kept = filled(raw, cleanup_policy=policy)
        responses += [told(raw.delete_records(kept, offset)) for offset in (1, 99, HIGH_WATERMARK)]
    return responses


@pytest.mark.xdist_group("kafka")
@pytest.mark.peer
def test_responses_equal_those_of_apache_kafka(raw, apache_kafka):
    with RawClient(apache_kafka.port) as apache:
        assert story(raw) == story(apache)


def test_compact_only_topic_returns_policy_violation(raw):
    topic = filled(raw, cleanup_policy="compact")

    assert told(raw.delete_records(topic, 1)) == (ErrorCode.POLICY_VIOLATION, -1)
    assert raw.list_offset(topic, EARLIEST).offset == 0


@pytest.mark.parametrize("mode", ["commit", "interval", "none"])
@pytest.mark.parametrize("ending", ["stop", "kill"])
def test_log_start_survives_a_restart_and_moves_in_an_unopened_partition(mode, ending):
    with Broker(config={"flush.mode": mode}) as broker:
        with RawClient(broker.port) as raw:
            topic = filled(raw, count=5)
            assert told(raw.delete_records(topic, 2)) == (ErrorCode.NONE, 2)
        if ending == "kill":
            broker.kill()
        broker.restart()

        with RawClient(broker.port) as raw:
            assert told(raw.delete_records(topic, 1)) == (ErrorCode.NONE, 2)
            assert told(raw.delete_records(topic, 4)) == (ErrorCode.NONE, 4)
            assert offsets_and_values(raw.fetch(topic, 4).records) == [(4, b"4")]


@pytest.fixture
def faulty():
    with FaultyBroker() as faulty:
        yield faulty


def test_response_and_new_log_start_wait_for_the_sync(faulty):
    client, reader = faulty.connect(), faulty.connect()
    topic = filled(client)
    count = RequestCount(faulty.broker, "DeleteRecords")

    with faulty.files.syncs_held():
        client.send(deletion((topic.name, 0, 2)), 2)
        faulty.files.wait_for_sync()
        count.wait_for(1)
        assert not client.has_response()
        assert reader.fetch(topic, 0).error_code == ErrorCode.NONE

    assert all_told(client.receive()) == [(topic.name, 0, ErrorCode.NONE, 2)]
    assert reader.fetch(topic, 0).error_code == ErrorCode.OFFSET_OUT_OF_RANGE


def test_offset_that_is_not_yet_durable_is_out_of_range(faulty):
    client, writer = faulty.connect(), faulty.connect()
    topic = filled(client)
    count = RequestCount(faulty.broker, "DeleteRecords")

    with faulty.files.syncs_held():
        writer.send(produce_request(topic, batch_of(b"v")), BY_NAME)
        faulty.files.wait_for_sync()
        client.send(deletion((topic.name, 0, 4)), 2)
        count.wait_for(1)
        assert not client.has_response()

    assert all_told(client.receive()) == [(topic.name, 0, ErrorCode.OFFSET_OUT_OF_RANGE, -1)]


def test_full_disk_rejects_the_request_and_keeps_the_log_start(faulty):
    client = faulty.connect()
    topic = filled(client)

    faulty.files.capacity_bytes = faulty.files.used_bytes
    rejected = client.delete_records(topic, 2)
    faulty.files.capacity_bytes = None

    assert told(rejected) == (ErrorCode.KAFKA_STORAGE_ERROR, -1)
    assert client.fetch(topic, 0).error_code == ErrorCode.NONE
    assert told(client.delete_records(topic, 1)) == (ErrorCode.NONE, 1)


def test_partition_that_cannot_be_opened_fails_and_others_are_served(faulty, monkeypatch):
    client = faulty.connect()
    topic = client.create_topic(partitions=2)
    store = faulty.broker._node._parts.topics._store
    open_on_disk = store.open

    def open_or_fail(key, *rest):
        if key.partition == 0:
            raise OSError(errno.EIO, "Input/output error")
        return open_on_disk(key, *rest)

    monkeypatch.setattr(store, "open", open_or_fail)

    responses = client.ask(deletion((topic.name, 0, 0), (topic.name, 1, 0)), 2)

    assert all_told(responses) == [
        (topic.name, 0, ErrorCode.KAFKA_STORAGE_ERROR, -1),
        (topic.name, 1, ErrorCode.NONE, 0),
    ]


def test_concurrent_topic_deletion_waits_for_delete_records(faulty):
    client, other = faulty.connect(), faulty.connect()
    topic = filled(client)
    count = RequestCount(faulty.broker, "DeleteTopics")

    with faulty.files.syncs_held():
        client.send(deletion((topic.name, 0, 2)), 2)
        faulty.files.wait_for_sync()
        other.send(DeleteTopicsRequest(topic_names=(topic.name,)), 4)
        count.wait_for(1)

    assert other.receive().responses[0].error_code == ErrorCode.NONE
    assert all_told(client.receive()) == [(topic.name, 0, ErrorCode.NONE, 2)]
    assert told(client.delete_records(topic, 3)) == (ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, -1)
