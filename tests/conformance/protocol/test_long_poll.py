"""Long polling: when a fetch waits, which events wake it, and what it then returns."""

import uuid

import pytest

from exactlog.core.model.error_code import ErrorCode
from exactlog.core.protocol.messages.api_versions import ApiVersionsRequest
from exactlog.core.protocol.messages.delete_topics import DeleteTopicsRequest
from exactlog.core.protocol.messages.fetch import FetchPartition, FetchRequest, FetchTopic
from tests.support.raw_client import BY_ID, BY_NAME, base_offsets, batch_of, fetch_request, offsets_and_values
from tests.support.watching import RequestCount

LONG_MS = 60_000  # exceeds the client's timeout, so a fetch that is not woken fails the test
BATCH = batch_of(b"v")


@pytest.fixture
def wait_for_fetch(broker):
    """Return a function that waits until the broker has received one more Fetch."""
    count = RequestCount(broker, "Fetch")
    return lambda: count.wait_for(1)


def the_partition(response):
    (of_topic,) = response.responses
    (data,) = of_topic.partitions
    return data


@pytest.mark.parametrize("version", [4, 12, 18])
def test_fetch_at_the_log_end_is_woken_by_the_next_append(connect, raw, topic, wait_for_fetch, version):
    reader = connect()
    reader.send(fetch_request(topic, 0, max_wait_ms=LONG_MS), version)
    wait_for_fetch()
    assert not reader.has_response()

    raw.produce(topic, BATCH)

    assert offsets_and_values(the_partition(reader.receive()).records) == [(0, b"v")]


def test_fetch_waits_for_min_bytes(broker, connect, raw, topic, wait_for_fetch):
    reader = connect()
    raw.produce(topic, BATCH)
    reader.send(fetch_request(topic, 0, max_wait_ms=LONG_MS, min_bytes=3 * len(BATCH)), BY_NAME)
    wait_for_fetch()

    raw.produce(topic, BATCH)
    broker.metrics()  # runs the event loop once, so a ready response would be sent
    assert not reader.has_response()
    raw.produce(topic, BATCH)

    assert base_offsets(the_partition(reader.receive()).records) == [0, 1, 2]


def test_min_bytes_counts_all_partitions(connect, raw, wait_for_fetch):
    topic = raw.create_topic(partitions=2)
    reader = connect()
    parts = tuple(FetchPartition(partition=index, partition_max_bytes=1_000) for index in range(2))
    reader.send(
        FetchRequest(
            max_wait_ms=LONG_MS, min_bytes=2 * len(BATCH), topics=(FetchTopic(topic=topic.name, partitions=parts),)
        ),
        BY_NAME,
    )
    wait_for_fetch()

    raw.produce(topic, BATCH, partition=0)
    raw.produce(topic, BATCH, partition=1)

    (of_topic,) = reader.receive().responses
    assert [base_offsets(data.records) for data in of_topic.partitions] == [[0], [0]]


def test_timed_out_fetch_returns_the_available_records(raw, topic):
    raw.produce(topic, BATCH)

    assert base_offsets(raw.fetch(topic, 0, max_wait_ms=50, min_bytes=100_000).records) == [0]
    assert base_offsets(raw.fetch(topic, 1, max_wait_ms=50).records) == []


@pytest.mark.parametrize(("min_bytes", "max_wait_ms"), [(0, LONG_MS), (-1, LONG_MS), (1, 0), (1, -1)])
def test_fetch_without_min_bytes_or_max_wait_returns_immediately(raw, topic, min_bytes, max_wait_ms):
    assert base_offsets(raw.fetch(topic, 0, min_bytes=min_bytes, max_wait_ms=max_wait_ms).records) == []


@pytest.mark.parametrize("topics", [(), (FetchTopic(topic="no-such-topic", partitions=(FetchPartition(),)),)])
def test_fetch_without_a_known_partition_returns_immediately(raw, topics):
    response = raw.ask(FetchRequest(max_wait_ms=LONG_MS * 10, min_bytes=1, topics=topics), BY_NAME)

    assert len(response.responses) == len(topics)


def test_append_to_another_partition_does_not_wake_a_fetch(broker, connect, raw, topic, wait_for_fetch):
    other = raw.create_topic()
    reader = connect()
    reader.send(fetch_request(topic, 0, max_wait_ms=LONG_MS), BY_NAME)
    wait_for_fetch()

    raw.produce(other, BATCH)
    broker.metrics()

    assert not reader.has_response()
    raw.produce(topic, BATCH)
    assert base_offsets(the_partition(reader.receive()).records) == [0]


def test_request_after_a_waiting_fetch_gets_its_response_in_order(connect, raw, topic, wait_for_fetch):
    reader = connect()
    reader.send_all((fetch_request(topic, 0, max_wait_ms=LONG_MS), BY_NAME), (ApiVersionsRequest(), 0))
    wait_for_fetch()
    assert not reader.has_response()

    raw.produce(topic, BATCH)

    assert base_offsets(the_partition(reader.receive()).records) == [0]
    assert reader.receive().error_code == 0


def test_append_wakes_all_readers_of_the_partition(broker, connect, raw, topic):
    count = RequestCount(broker, "Fetch")
    readers = [connect() for _ in range(20)]
    for reader in readers:
        reader.send(fetch_request(topic, 0, max_wait_ms=LONG_MS), BY_NAME)
    count.wait_for(20)

    raw.produce(topic, BATCH)

    assert {tuple(base_offsets(the_partition(reader.receive()).records)) for reader in readers} == {(0,)}


def test_disconnect_of_a_waiting_reader_affects_no_other_client(connect, raw, topic, wait_for_fetch):
    gone = connect()
    gone.send(fetch_request(topic, 0, max_wait_ms=LONG_MS), BY_NAME)
    wait_for_fetch()
    gone.close()

    assert raw.produce(topic, BATCH).error_code == 0
    assert base_offsets(raw.fetch(topic, 0).records) == [0]


@pytest.mark.parametrize("version", [BY_NAME, BY_ID])
def test_topic_deletion_wakes_its_readers_with_an_error(connect, raw, topic, wait_for_fetch, version):
    reader = connect()
    reader.send(fetch_request(topic, 0, max_wait_ms=LONG_MS), version)
    wait_for_fetch()

    raw.ask(DeleteTopicsRequest(topic_names=(topic.name,)), 5)

    assert ErrorCode(the_partition(reader.receive()).error_code) == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION


@pytest.mark.parametrize("version", [BY_NAME, BY_ID])
def test_fetch_with_an_unknown_topic_still_waits_for_the_known_ones(connect, raw, topic, wait_for_fetch, version):
    reader = connect()
    part = FetchPartition(partition=0, partition_max_bytes=1_000)
    unknown = FetchTopic(topic="no-such-topic", topic_id=uuid.uuid4(), partitions=(part,))
    known = FetchTopic(topic=topic.name, topic_id=topic.topic_id, partitions=(part,))
    reader.send(FetchRequest(max_wait_ms=LONG_MS, min_bytes=1, topics=(unknown, known)), version)
    wait_for_fetch()
    assert not reader.has_response()

    raw.produce(topic, BATCH)

    responses = [data for of_topic in reader.receive().responses for data in of_topic.partitions]
    assert [len(base_offsets(data.records)) for data in responses] == [1, 0]
    assert responses[0].error_code == ErrorCode.NONE
    assert responses[1].error_code in (ErrorCode.UNKNOWN_TOPIC_ID, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION)


def test_error_in_one_partition_is_returned_immediately(raw, topic):
    other = raw.create_topic()
    parts = [
        FetchTopic(topic=name, partitions=(FetchPartition(fetch_offset=offset, partition_max_bytes=1_000),))
        for name, offset in ((topic.name, 99), (other.name, 0))
    ]

    response = raw.ask(FetchRequest(max_wait_ms=LONG_MS, min_bytes=1, topics=tuple(parts)), BY_NAME)

    errors = [data.error_code for of_topic in response.responses for data in of_topic.partitions]
    assert errors == [ErrorCode.OFFSET_OUT_OF_RANGE, ErrorCode.NONE]


def test_min_bytes_is_capped_at_max_bytes(raw, topic):
    raw.produce(topic, BATCH)

    data = raw.fetch(topic, 0, max_wait_ms=LONG_MS, min_bytes=1_000_000, max_bytes=len(BATCH))

    assert base_offsets(data.records) == [0]


@pytest.mark.parametrize("isolation_level", [0, 1])
@pytest.mark.parametrize("limit", ["max_bytes", "partition_max_bytes"])
def test_fetch_that_a_size_limit_cuts_short_does_not_wait_for_min_bytes(raw, topic, limit, isolation_level):
    for _ in range(3):
        raw.produce(topic, BATCH)
    size = 2 * len(BATCH) + 1

    data = raw.fetch(topic, 0, max_wait_ms=LONG_MS, min_bytes=size, isolation_level=isolation_level, **{limit: size})

    assert base_offsets(data.records) == [0, 1]


def test_fetch_at_the_end_of_an_old_segment_does_not_wait_for_min_bytes(raw):
    topic = raw.create_topic(segment_bytes=len(BATCH))
    for _ in range(2):
        raw.produce(topic, BATCH)

    assert base_offsets(raw.fetch(topic, 0, max_wait_ms=LONG_MS, min_bytes=10_000).records) == [0]
