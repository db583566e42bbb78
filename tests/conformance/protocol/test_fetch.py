"""Fetch: the batches that are returned for an offset, size limits, and errors."""

import uuid

import pytest

from exactlog.core.codec.compression import Compression
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.protocol.messages.delete_topics import DeleteTopicsRequest
from exactlog.core.protocol.messages.fetch import FetchPartition, FetchRequest, FetchTopic, ReplicaState
from exactlog.core.protocol.messages.metadata import MetadataRequest, MetadataRequestTopic
from tests.support.raw_client import BY_ID, BY_NAME, Topic, base_offsets, batch_of, offsets_and_values

READ_UNCOMMITTED, READ_COMMITTED = 0, 1
EVERY_VERSION = range(4, 19)
BATCH = batch_of(b"0123456789", b"0123456789")


@pytest.fixture
def filled(raw, topic):
    """A topic with three equally sized batches of two records."""
    for _ in range(3):
        raw.produce(topic, BATCH)
    return topic


def error_of(data):
    return ErrorCode(data.error_code)


# --- returned batches -----------------------------------------------------------------------------------------------


@pytest.mark.parametrize("offset", range(6))
def test_fetch_starts_with_the_whole_batch_that_holds_the_offset(raw, filled, offset):
    assert base_offsets(raw.fetch(filled, offset).records) == [0, 2, 4][offset // 2 :]


@pytest.mark.parametrize("codec", list(Compression), ids=[codec.name.lower() for codec in Compression])
def test_fetch_from_the_middle_of_a_compressed_batch_returns_it_whole(raw, topic, codec):
    values = [b"value %d" % index for index in range(10)]
    raw.produce(topic, batch_of(*values, compression=codec))

    fetched = raw.fetch(topic, 5)

    assert offsets_and_values(fetched.records) == list(enumerate(values))


@pytest.mark.parametrize("version", EVERY_VERSION)
def test_every_version_returns_the_same_data(raw, filled, version):
    data = raw.fetch(filled, 3, version=version)

    assert base_offsets(data.records) == [2, 4]
    assert (data.error_code, data.high_watermark, data.last_stable_offset) == (0, 6, 6)
    assert data.log_start_offset == (0 if version >= 5 else -1)
    assert data.preferred_read_replica == -1


def test_fetch_at_the_log_end_returns_no_records_and_no_error(raw, filled):
    data = raw.fetch(filled, 6)

    assert (error_of(data), bytes(data.records), data.high_watermark) == (ErrorCode.NONE, b"", 6)


@pytest.mark.parametrize("offset", [7, 2**62, -1, -5])
def test_offset_beyond_either_end_is_out_of_range(raw, filled, offset):
    data = raw.fetch(filled, offset, max_wait_ms=60_000)

    assert (error_of(data), bytes(data.records)) == (ErrorCode.OFFSET_OUT_OF_RANGE, b"")
    assert (data.high_watermark, data.last_stable_offset, data.log_start_offset) == (-1, -1, -1)


def test_empty_log_accepts_only_offset_0(raw, topic):
    assert error_of(raw.fetch(topic, 0)) == ErrorCode.NONE
    assert error_of(raw.fetch(topic, 1)) == ErrorCode.OFFSET_OUT_OF_RANGE


def test_fetches_continue_across_segment_boundaries(raw):
    topic = raw.create_topic(segment_bytes=len(BATCH))
    for _ in range(4):
        raw.produce(topic, BATCH)
    found, offset = [], 1

    while offset < 8:
        records = raw.fetch(topic, offset).records
        found += base_offsets(records)
        offset = offsets_and_values(records)[-1][0] + 1

    assert found == [0, 2, 4, 6]


# --- limits -------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("limit", ["max_bytes", "partition_max_bytes"])
@pytest.mark.parametrize(
    ("bytes_max", "batches"),
    [
        (0, 1),
        (1, 1),
        (len(BATCH) - 1, 1),
        (len(BATCH), 1),
        (len(BATCH) + 1, 1),
        (2 * len(BATCH) - 1, 1),
        (2 * len(BATCH), 2),
        (3 * len(BATCH) - 1, 2),
        (3 * len(BATCH), 3),
        (3 * len(BATCH) + 1, 3),
    ],
)
def test_first_batch_is_always_returned_and_others_only_if_they_fit(raw, filled, limit, bytes_max, batches):
    data = raw.fetch(filled, 0, **{limit: bytes_max})

    assert base_offsets(data.records) == [0, 2, 4][:batches]


def fetch_partitions(raw, topic, partitions, *, max_bytes, partition_max_bytes=2**31 - 1):
    parts = tuple(
        FetchPartition(partition=index, fetch_offset=0, partition_max_bytes=partition_max_bytes) for index in partitions
    )
    request = FetchRequest(
        min_bytes=1,
        max_bytes=max_bytes,
        topics=(FetchTopic(topic=topic.name, topic_id=topic.topic_id, partitions=parts),),
    )
    (of_topic,) = raw.ask(request, BY_NAME).responses
    return {data.partition_index: base_offsets(data.records) for data in of_topic.partitions}


def test_max_bytes_spans_all_partitions_and_only_the_first_batch_exceeds_it(raw):
    topic = raw.create_topic(partitions=3)
    for index in range(3):
        raw.produce(topic, BATCH, partition=index)
    size = len(BATCH)

    assert fetch_partitions(raw, topic, (2, 0, 1), max_bytes=1) == {2: [0], 0: [], 1: []}
    assert fetch_partitions(raw, topic, (1, 2, 0), max_bytes=2 * size - 1) == {1: [0], 2: [], 0: []}
    assert fetch_partitions(raw, topic, (0, 1, 2), max_bytes=2 * size) == {0: [0], 1: [0], 2: []}
    assert fetch_partitions(raw, topic, (0, 1, 2), max_bytes=3 * size) == {0: [0], 1: [0], 2: [0]}


def test_first_non_empty_partition_may_exceed_max_bytes(raw):
    topic = raw.create_topic(partitions=2)
    raw.produce(topic, BATCH, partition=1)

    assert fetch_partitions(raw, topic, (0, 1), max_bytes=1) == {0: [], 1: [0]}


# --- isolation ----------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("version", EVERY_VERSION)
def test_read_uncommitted_gets_null_aborted_transactions(raw, filled, version):
    assert raw.fetch(filled, 0, version=version).aborted_transactions is None


def test_read_committed_gets_a_list_of_aborted_transactions(raw, filled):
    data = raw.fetch(filled, 0, isolation_level=READ_COMMITTED)

    assert data.aborted_transactions == ()
    assert base_offsets(data.records) == [0, 2, 4]


# --- errors -------------------------------------------------------------------------------------------------------


def test_unknown_partitions_get_their_own_errors_after_the_known_ones(raw, filled):
    wanted = (
        FetchTopic(topic="no-such-topic", partitions=(FetchPartition(partition=0, partition_max_bytes=1_000),)),
        FetchTopic(
            topic=filled.name,
            partitions=tuple(FetchPartition(partition=index, partition_max_bytes=1_000) for index in (-1, 0, 1)),
        ),
    )

    response = raw.ask(FetchRequest(max_wait_ms=0, min_bytes=1, topics=wanted), BY_NAME)

    assert [
        (of_topic.topic, data.partition_index, error_of(data), len(base_offsets(data.records)))
        for of_topic in response.responses
        for data in of_topic.partitions
    ] == [
        (filled.name, 0, ErrorCode.NONE, 3),
        ("no-such-topic", 0, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, 0),
        (filled.name, -1, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, 0),
        (filled.name, 1, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, 0),
    ]


@pytest.mark.parametrize("version", [version for version in EVERY_VERSION if version >= BY_ID])
def test_fetch_by_id_finds_the_topic_or_returns_unknown_topic_id(raw, filled, version):
    known = raw.fetch(Topic("", filled.topic_id), 0, version=version)
    unknown = raw.fetch(Topic(filled.name, uuid.uuid4()), 0, version=version)

    assert base_offsets(known.records) == [0, 2, 4]
    assert (error_of(unknown), bytes(unknown.records)) == (ErrorCode.UNKNOWN_TOPIC_ID, b"")


def leader_epoch(raw, topic):
    (described,) = raw.ask(MetadataRequest(topics=(MetadataRequestTopic(name=topic.name),)), 12).topics
    return described.partitions[0].leader_epoch


def test_newer_leader_epoch_returns_unknown_leader_epoch(raw, filled):
    epoch = leader_epoch(raw, filled)

    errors = [error_of(raw.fetch(filled, 0, leader_epoch=known)) for known in (-1, epoch, epoch + 1)]

    assert errors == [ErrorCode.NONE, ErrorCode.NONE, ErrorCode.UNKNOWN_LEADER_EPOCH]


def test_duplicate_partition_uses_the_last_entry(raw, filled):
    parts = tuple(FetchPartition(partition=0, fetch_offset=offset, partition_max_bytes=1_000) for offset in (0, 4))
    request = FetchRequest(min_bytes=1, topics=(FetchTopic(topic=filled.name, partitions=parts),))

    ((data,),) = (of_topic.partitions for of_topic in raw.ask(request, BY_NAME).responses)

    assert base_offsets(data.records) == [4]


# --- replicas -----------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("version", "replica"), [(14, {"replica_id": 5}), (15, {"replica_state": ReplicaState(replica_id=5)})]
)
def test_replica_fetch_is_rejected(raw, filled, version, replica):
    epoch = leader_epoch(raw, filled)
    errors = []
    for known in (-1, epoch):
        part = FetchPartition(partition=0, current_leader_epoch=known, partition_max_bytes=1_000)
        topic = FetchTopic(topic_id=filled.topic_id, partitions=(part,))
        response = raw.ask(FetchRequest(max_wait_ms=60_000, min_bytes=1, topics=(topic,), **replica), version)
        errors.append(error_of(response.responses[0].partitions[0]))

    assert errors == [ErrorCode.NOT_LEADER_OR_FOLLOWER, ErrorCode.UNKNOWN_LEADER_EPOCH]


TEN = batch_of(*(b"v%d" % index for index in range(10)))


def test_fetch_from_the_middle_of_a_batch_gets_the_whole_batch(raw, topic):
    """nisshi's compatibility findings: a fetch from the middle of a batch skipped the batch."""
    raw.produce(topic, TEN)

    assert [offset for offset, _ in offsets_and_values(raw.fetch(topic, 5).records)] == list(range(10))


@pytest.mark.parametrize("version", [11, 12, 18])
def test_fetch_returns_no_preferred_read_replica(raw, topic, version):
    """nisshi #62: an invalid preferred read replica sent clients to a broker that does not exist."""
    raw.produce(topic, TEN)

    assert raw.fetch(topic, 0, version=version).preferred_read_replica == -1


def fetch_in_session(raw, topic, *, session_id, session_epoch, leader_epoch=-1, **fields):
    part = FetchPartition(partition=0, partition_max_bytes=1_000_000, current_leader_epoch=leader_epoch)
    topics = () if topic is None else (FetchTopic(topic_id=topic.topic_id, partitions=(part,)),)
    request = FetchRequest(min_bytes=1, session_id=session_id, session_epoch=session_epoch, topics=topics, **fields)
    response = raw.ask(request, BY_ID)
    errors = [ErrorCode(data.error_code) for of_topic in response.responses for data in of_topic.partitions]
    return response.session_id, errors


def test_session_does_not_mistake_a_recreated_topic_for_the_old_one(raw, topic):
    """franz-go 1ef0614b: a fetch session that used topic names survived the recreation of its topic."""
    raw.produce(topic, TEN)
    session_id, _ = fetch_in_session(raw, topic, session_id=0, session_epoch=0)
    raw.ask(DeleteTopicsRequest(topic_names=(topic.name,)), 5)
    created_anew = raw.create_topic(topic.name)
    raw.produce(created_anew, TEN)

    later = [fetch_in_session(raw, None, session_id=session_id, session_epoch=epoch) for epoch in (1, 2)]
    without_session = raw.fetch(topic, 0, version=BY_ID)

    assert later == [(session_id, [ErrorCode.INCONSISTENT_TOPIC_ID])] * 2
    assert without_session.error_code == ErrorCode.UNKNOWN_TOPIC_ID


def test_session_reads_a_recreated_topic_by_its_new_id(raw, topic):
    """franz-go 1ef0614b: the new id must be readable even while the old one is still in the session."""
    session_id, _ = fetch_in_session(raw, topic, session_id=0, session_epoch=0)
    raw.ask(DeleteTopicsRequest(topic_names=(topic.name,)), 5)
    created_anew = raw.create_topic(topic.name)
    raw.produce(created_anew, TEN)

    _, errors = fetch_in_session(raw, created_anew, session_id=session_id, session_epoch=1)

    assert sorted(errors) == [ErrorCode.NONE, ErrorCode.INCONSISTENT_TOPIC_ID]


@pytest.mark.parametrize(("more", "batches"), [(-1, 1), (0, 1), (1, 1), (len(TEN) - 1, 1), (len(TEN), 2)])
@pytest.mark.parametrize("limit", ["max_bytes", "partition_max_bytes"])
def test_first_batch_is_whole_and_no_other_exceeds_the_limit(raw, topic, limit, more, batches):
    """franz-go 89151441, #1139: MaxBytes was off by one."""
    for _ in range(3):
        raw.produce(topic, TEN)

    assert len(base_offsets(raw.fetch(topic, 0, **{limit: len(TEN) + more}).records)) == batches


def test_max_bytes_is_not_reset_for_each_partition(raw):
    """franz-go 89151441, #1139: the MaxBytes counter was reset between partitions."""
    topics = [raw.create_topic() for _ in range(3)]
    for topic in topics:
        raw.produce(topic, TEN)
    part = FetchPartition(partition=0, partition_max_bytes=1_000_000)
    asked = tuple(FetchTopic(topic=topic.name, partitions=(part,)) for topic in topics)

    response = raw.ask(FetchRequest(min_bytes=1, max_bytes=2 * len(TEN) + 1, topics=asked), BY_NAME)

    found = [len(base_offsets(data.records)) for of_topic in response.responses for data in of_topic.partitions]
    assert found == [1, 1, 0]


def test_empty_response_keeps_the_session(raw, topic):
    """KAFKA-6946: an empty response had session id 0, which dropped the session."""
    session_id, _ = fetch_in_session(raw, topic, session_id=0, session_epoch=0)

    responses = [fetch_in_session(raw, None, session_id=session_id, session_epoch=epoch) for epoch in (1, 2, 3)]

    assert responses == [(session_id, [])] * 3


def test_leader_epoch_is_validated_on_every_fetch_of_a_session(raw, topic):
    """KAFKA-9338: the leader epoch was checked only on the first, full fetch of a session."""
    (described,) = raw.ask(MetadataRequest(topics=(MetadataRequestTopic(name=topic.name),)), 12).topics
    epoch = described.partitions[0].leader_epoch
    session_id, at_first = fetch_in_session(raw, topic, session_id=0, session_epoch=0, leader_epoch=epoch)

    changed = fetch_in_session(raw, topic, session_id=session_id, session_epoch=1, leader_epoch=epoch + 1)
    unchanged = fetch_in_session(raw, None, session_id=session_id, session_epoch=2)

    assert at_first == [ErrorCode.NONE]
    assert changed == unchanged == (session_id, [ErrorCode.UNKNOWN_LEADER_EPOCH])
