"""ListOffsets: lookup by timestamp, the special timestamps of each version, and leader epochs."""

import pytest

from exactlog.core.codec.compression import Compression
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.protocol.messages.list_offsets import ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic
from exactlog.core.record.batch_builder import NewRecord, build_batch
from tests.support.raw_client import Topic, batch_of

LATEST, EARLIEST, MAX_TIMESTAMP, EARLIEST_LOCAL, LATEST_TIERED, EARLIEST_PENDING_UPLOAD = -1, -2, -3, -4, -5, -6
SINCE = {
    LATEST: 0,
    EARLIEST: 0,
    MAX_TIMESTAMP: 7,
    EARLIEST_LOCAL: 8,
    LATEST_TIERED: 9,
    EARLIEST_PENDING_UPLOAD: 11,
}
EVERY_VERSION = range(12)
WITH_TIMESTAMPS = range(1, 12)


def times(*timestamps, compression=Compression.NONE):
    """Build a batch with one record for each timestamp."""
    return build_batch([NewRecord(b"v", timestamp_ms=ms) for ms in timestamps], compression=compression)


@pytest.fixture
def timed(raw, topic):
    """A topic with three batches, whose timestamps are (100, 200), (200, 300) and (300)."""
    raw.produce(topic, times(100, 200))
    raw.produce(topic, times(200, 300, compression=Compression.ZSTD))
    raw.produce(topic, times(300))
    return topic


def found(response):
    assert response.error_code == 0, ErrorCode(response.error_code)
    return response.offset, response.timestamp


def offset_in(version, response):
    """Return the offset in a response of any version, or -1 if it has none."""
    assert response.error_code == 0, ErrorCode(response.error_code)
    if version == 0:
        return response.old_style_offsets[0] if response.old_style_offsets else -1
    return response.offset


@pytest.mark.sample(33)
@pytest.mark.parametrize(
    ("asked_ms", "offset_and_ms"),
    [
        (0, (0, 100)),
        (99, (0, 100)),
        (100, (0, 100)),
        (101, (1, 200)),
        (200, (1, 200)),
        (201, (3, 300)),
        (300, (3, 300)),
        (301, (-1, -1)),
        (2**62, (-1, -1)),
    ],
)
@pytest.mark.parametrize("version", WITH_TIMESTAMPS)
def test_timestamp_finds_the_first_record_at_or_after_it(raw, timed, version, asked_ms, offset_and_ms):
    """nisshi's compatibility findings: offsets by timestamp were wrong."""
    assert found(raw.list_offset(timed, asked_ms, version=version)) == offset_and_ms


def test_out_of_order_timestamps_are_searched_in_log_order(raw, topic):
    raw.produce(topic, times(300, 100, 200))
    raw.produce(topic, times(50, 400))

    assert [found(raw.list_offset(topic, ms)) for ms in (60, 150, 300, 301)] == [(0, 300)] * 3 + [(4, 400)]


@pytest.mark.parametrize("version", EVERY_VERSION)
def test_earliest_and_latest_work_in_every_version(raw, timed, version):
    ends = [offset_in(version, raw.list_offset(timed, time, version=version)) for time in (EARLIEST, LATEST)]

    assert ends == [0, 5]


@pytest.mark.parametrize("version", EVERY_VERSION)
def test_both_ends_of_an_empty_log_are_0(raw, topic, version):
    ends = [offset_in(version, raw.list_offset(topic, time, version=version)) for time in (EARLIEST, LATEST)]

    assert ends == [0, 0]


def test_empty_log_has_no_offset_for_any_timestamp(raw, topic):
    assert [found(raw.list_offset(topic, time)) for time in (0, MAX_TIMESTAMP)] == [(-1, -1), (-1, -1)]


def test_max_timestamp_finds_the_first_record_that_has_it(raw, timed):
    assert found(raw.list_offset(timed, MAX_TIMESTAMP)) == (3, 300)


def test_max_timestamp_need_not_be_in_the_last_record(raw, topic):
    raw.produce(topic, times(5, 900, 7))
    raw.produce(topic, times(800))

    assert found(raw.list_offset(topic, MAX_TIMESTAMP)) == (1, 900)


def test_tiered_storage_timestamps_find_only_the_local_log(raw, timed):
    local_start, tiered_end, pending = (
        found(raw.list_offset(timed, time)) for time in (EARLIEST_LOCAL, LATEST_TIERED, EARLIEST_PENDING_UPLOAD)
    )

    assert (local_start, tiered_end, pending) == ((0, -1), (-1, -1), (-1, -1))


@pytest.mark.sample(22)
@pytest.mark.parametrize("version", WITH_TIMESTAMPS)
@pytest.mark.parametrize("time", [*SINCE, -7, -(2**63)])
def test_special_timestamp_is_unsupported_before_its_version(raw, timed, version, time):
    error = raw.list_offset(timed, time, version=version).error_code

    is_known = time in SINCE and version >= SINCE[time]
    assert error == (ErrorCode.NONE if is_known else ErrorCode.UNSUPPORTED_VERSION)


@pytest.mark.parametrize("isolation_level", [0, 1])
def test_both_isolation_levels_have_the_same_end_without_transactions(raw, timed, isolation_level):
    assert found(raw.list_offset(timed, LATEST, isolation_level=isolation_level)) == (5, -1)


def test_log_append_time_topic_is_searched_by_append_time(raw):
    topic = raw.create_topic(message_timestamp_type="LogAppendTime")
    appended_ms = raw.produce(topic, times(100, 200)).log_append_time_ms

    assert found(raw.list_offset(topic, 101)) == (0, appended_ms)
    assert found(raw.list_offset(topic, appended_ms)) == (0, appended_ms)
    assert found(raw.list_offset(topic, appended_ms + 1)) == (-1, -1)


def test_timestamps_are_found_across_segments(raw):
    topic = raw.create_topic(segment_bytes=100)
    for ms in (100, 200, 300, 400):
        raw.produce(topic, times(ms, ms + 1))

    assert [found(raw.list_offset(topic, ms))[0] for ms in (0, 101, 102, 301, 400, 402)] == [0, 1, 2, 5, 6, -1]
    assert found(raw.list_offset(topic, MAX_TIMESTAMP)) == (7, 401)


def test_unknown_partitions_get_their_own_errors(raw, timed):
    asked = (
        ListOffsetsTopic(
            name=timed.name,
            partitions=tuple(ListOffsetsPartition(partition_index=index, timestamp=LATEST) for index in (1, 0, -1)),
        ),
        ListOffsetsTopic(name="no-such-topic", partitions=(ListOffsetsPartition(partition_index=0, timestamp=LATEST),)),
    )

    response = raw.ask(ListOffsetsRequest(replica_id=-1, topics=asked), 11)

    unknown = ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
    assert [
        (of_topic.name, reply.partition_index, reply.error_code, reply.offset)
        for of_topic in response.topics
        for reply in of_topic.partitions
    ] == [
        (timed.name, 1, unknown, -1),
        (timed.name, 0, 0, 5),
        (timed.name, -1, unknown, -1),
        ("no-such-topic", 0, unknown, -1),
    ]


def test_newer_leader_epoch_returns_unknown_leader_epoch(raw, timed):
    epoch = raw.list_offset(timed, LATEST).leader_epoch

    errors = [raw.list_offset(timed, LATEST, leader_epoch=known).error_code for known in (-1, epoch, epoch + 1)]

    assert errors == [0, 0, ErrorCode.UNKNOWN_LEADER_EPOCH]


def test_list_offsets_does_not_create_an_unknown_topic(raw, topic):
    response = raw.list_offset(Topic("nobody-made-it", topic.topic_id), LATEST)

    assert response.error_code == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
    assert raw.produce(Topic("nobody-made-it", topic.topic_id), batch_of(b"v")).error_code == response.error_code


def test_duplicate_partition_gets_one_invalid_request_error(raw, timed):
    other = raw.create_topic()
    parts = tuple(ListOffsetsPartition(partition_index=0, timestamp=time) for time in (LATEST, EARLIEST))
    topics = (
        ListOffsetsTopic(name=timed.name, partitions=parts),
        ListOffsetsTopic(name=other.name, partitions=parts[:1]),
    )

    response = raw.ask(ListOffsetsRequest(replica_id=-1, topics=topics), 7)

    assert [[part.error_code for part in of_topic.partitions] for of_topic in response.topics] == [
        [ErrorCode.INVALID_REQUEST],
        [ErrorCode.NONE],
    ]


def test_unsupported_timestamp_is_reported_before_an_unknown_topic(raw):
    nowhere = Topic("no-such-topic", None)

    errors = [raw.list_offset(nowhere, MAX_TIMESTAMP, version=version).error_code for version in (6, 7)]

    assert errors == [ErrorCode.UNSUPPORTED_VERSION, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION]


@pytest.mark.parametrize(("wanted", "told"), [(-1, ()), (0, ()), (1, (5,)), (10, (5,))])
def test_version_0_returns_a_list_of_at_most_one_offset(raw, timed, wanted, told):
    part = ListOffsetsPartition(partition_index=0, timestamp=LATEST, max_num_offsets=wanted)
    request = ListOffsetsRequest(replica_id=-1, topics=(ListOffsetsTopic(name=timed.name, partitions=(part,)),))

    (of_topic,) = raw.ask(request, 0).topics

    assert of_topic.partitions[0].old_style_offsets == told
