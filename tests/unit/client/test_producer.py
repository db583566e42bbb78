"""Producing against a toy cluster."""

import asyncio

import pytest

from exactlog.client.ports import ACKS_LEADER, ACKS_NONE, ClientSettings, ProducedRecord, ProducerIdentity
from exactlog.client.transactions import OutcomeUnknownError
from exactlog.client.wire.partitioner import partition_of_key
from exactlog.core.codec.compression import Compression
from exactlog.core.codec.wire_types import Versions
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import KafkaError, NotFoundError, UnavailableError, UnsupportedError
from exactlog.core.protocol.api_keys import ApiKey
from exactlog.core.protocol.messages.init_producer_id import InitProducerIdRequest, InitProducerIdResponse
from exactlog.core.protocol.messages.metadata import MetadataRequest
from exactlog.core.protocol.messages.produce import ProduceRequest
from exactlog.core.record.batch_builder import NewRecord
from exactlog.core.record.batch_format import decode_header, iter_headers
from exactlog.core.record.record_format import decode_records
from tests.support.patience import impatient
from tests.support.waiting import async_wait_until
from tests.unit.client.toy_broker import SETTINGS, HangUpError, ToyCluster, produced, running


def hang_up(*_):
    raise HangUpError


def reject(error_code: ErrorCode, message: str | None = None):
    return lambda broker, request, version: produced(request, error_code=error_code, error_message=message)


def contents(cluster: ToyCluster, topic: str = "orders") -> list[list[bytes]]:
    """Return the values in each partition, in order."""
    return [
        [record.value for position, _ in iter_headers(log.batches) for record in decode_records(log.batches, position)]
        for log in cluster.topics[topic].logs
    ]


def sent_headers(cluster: ToyCluster) -> list:
    """Return the header of every batch sent, in order."""
    requests = cluster.requests_of(ProduceRequest)
    return [decode_header(request.topic_data[0].partition_data[0].records) for request in requests]


def cluster_with(*leaders: int, **options) -> ToyCluster:
    cluster = ToyCluster(broker_count=max(leaders, default=1), **options)
    cluster.add_topic("orders", leaders=leaders)
    return cluster


async def test_produce_returns_partitions_and_offsets():
    cluster = cluster_with(1)
    async with running(cluster) as client:
        assert await client.produce("orders", [NewRecord(b"a"), NewRecord(b"b")]) == (
            ProducedRecord(0, 0),
            ProducedRecord(0, 1),
        )
        assert await client.produce("orders", [NewRecord(b"c")]) == (ProducedRecord(0, 2),)
        assert await client.produce("orders", []) == ()
    assert contents(cluster) == [[b"a", b"b", b"c"]]


async def test_record_fields_are_kept_and_a_missing_timestamp_is_now():
    cluster = cluster_with(1)
    given = NewRecord(b"v", key=b"k", headers=(("h", b"1"), ("h", None)), timestamp_ms=1_234)
    async with running(cluster) as client:
        await client.produce("orders", [given, NewRecord(None)], compression=Compression.LZ4)
    whole, bare = decode_records(cluster.topics["orders"].logs[0].batches)
    assert (whole.key, whole.value, whole.headers, whole.timestamp_ms) == (
        b"k",
        b"v",
        (("h", b"1"), ("h", None)),
        1_234,
    )
    assert bare.value is None
    assert bare.timestamp_ms > 1_700_000_000_000
    assert decode_header(cluster.topics["orders"].logs[0].batches).compression is Compression.LZ4


async def test_key_selects_the_partition_and_order_is_kept():
    cluster = cluster_with(1, 2, 1)
    records = [NewRecord(b"%d" % index, key=b"key %d" % (index % 7)) for index in range(50)]
    async with running(cluster) as client:
        placed = await client.produce("orders", records)
    by_key = [partition_of_key(record.key, partition_count=3) for record in records]
    assert [place.partition for place in placed] == by_key
    for partition, values in enumerate(contents(cluster)):
        assert values == [record.value for record, to in zip(records, by_key, strict=True) if to == partition]
        assert [values[place.offset] for place in placed if place.partition == partition] == values


async def test_unkeyed_records_avoid_leaderless_partitions():
    cluster = cluster_with(1, -1, 1)
    async with running(cluster) as client:
        placed = await client.produce("orders", [NewRecord(bytes(20_000)) for _ in range(10)])
    assert {place.partition for place in placed} == {0, 2}


async def test_explicit_partition_must_exist():
    cluster = cluster_with(1, 1)
    async with running(cluster) as client:
        assert await client.produce("orders", [NewRecord(b"a", key=b"k")], partition=1) == (ProducedRecord(1, 0),)
        with pytest.raises(NotFoundError, match=r"orders.*\b2\b.*partition 2"):
            await client.produce("orders", [NewRecord(b"a")], partition=2)


async def test_topic_is_auto_created_if_the_broker_allows():
    cluster = ToyCluster()
    async with running(cluster) as client:
        await client.produce("new", [NewRecord(b"a")])
        assert contents(cluster, "new") == [[b"a"]]
        cluster.may_create = False
        with pytest.raises(NotFoundError, match="newer"):
            await client.produce("newer", [NewRecord(b"a")])


async def test_batches_have_a_bounded_size():
    cluster = cluster_with(1)
    async with running(cluster, ClientSettings(batch_bytes_max=1_000)) as client:
        await client.produce(
            "orders", [NewRecord(bytes([index]) * 300) for index in range(9)] + [NewRecord(bytes(5_000))]
        )
    assert [header.record_count for header in sent_headers(cluster)] == [3, 3, 3, 1]
    assert [header.base_sequence for header in sent_headers(cluster)] == [0, 3, 6, 9]


async def test_oversized_batch_is_split():
    def too_large(broker, request, version):
        batch = request.topic_data[0].partition_data[0].records
        if decode_header(batch).record_count > 2:
            return produced(request, error_code=ErrorCode.MESSAGE_TOO_LARGE)
        return cluster.handle_produce(broker, request, version)

    cluster = cluster_with(1)
    cluster.scripts[ApiKey.PRODUCE].extend([too_large] * 20)
    records = [NewRecord(b"%d" % index) for index in range(7)]
    async with running(cluster) as client:
        placed = await client.produce("orders", records)
    assert [place.offset for place in placed] == list(range(7))
    assert contents(cluster) == [[record.value for record in records]]


async def test_oversized_record_is_rejected_with_the_broker_message():
    cluster = cluster_with(1)
    cluster.scripts[ApiKey.PRODUCE].append(reject(ErrorCode.MESSAGE_TOO_LARGE, "at most 10 bytes"))
    async with running(cluster) as client:
        with pytest.raises(KafkaError, match=r"orders-0.*MESSAGE_TOO_LARGE.*at most 10 bytes"):
            await client.produce("orders", [NewRecord(b"a")])


# --- idempotence ----------------------------------------------------------------------------------------------


async def test_retry_after_lost_response_keeps_the_sequence():
    def append_and_hang_up(broker, request, version):
        cluster.handle_produce(broker, request, version)
        raise HangUpError

    cluster = cluster_with(1)
    cluster.scripts[ApiKey.PRODUCE].append(append_and_hang_up)
    async with running(cluster) as client:
        assert await client.produce("orders", [NewRecord(b"a"), NewRecord(b"b")]) == (
            ProducedRecord(0, 0),
            ProducedRecord(0, 1),
        )
        await client.produce("orders", [NewRecord(b"c")])
    assert contents(cluster) == [[b"a", b"b", b"c"]]
    assert [header.base_sequence for header in sent_headers(cluster)] == [0, 0, 2]
    assert len(cluster.requests_of(InitProducerIdRequest)) == 1


async def test_duplicate_without_offset_counts_as_appended():
    cluster = cluster_with(1)
    cluster.scripts[ApiKey.PRODUCE].append(reject(ErrorCode.DUPLICATE_SEQUENCE_NUMBER))
    async with running(cluster) as client:
        assert await client.produce("orders", [NewRecord(b"a")]) == (ProducedRecord(0, None),)


@pytest.mark.parametrize("code", [ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER, ErrorCode.UNKNOWN_PRODUCER_ID])
async def test_sequence_error_replaces_the_producer_id(code):
    cluster = cluster_with(1)
    cluster.scripts[ApiKey.PRODUCE].append(reject(code))
    async with running(cluster) as client:
        with pytest.raises(KafkaError, match=code.name):
            await client.produce("orders", [NewRecord(b"a")])
        await client.produce("orders", [NewRecord(b"b")])
    first, second = sent_headers(cluster)
    assert first.producer_id != second.producer_id
    assert (first.base_sequence, second.base_sequence) == (0, 0)


async def test_rejection_uses_no_sequence():
    cluster = cluster_with(1)
    cluster.scripts[ApiKey.PRODUCE].append(reject(ErrorCode.INVALID_RECORD))
    async with running(cluster) as client:
        with pytest.raises(KafkaError, match="INVALID_RECORD"):
            await client.produce("orders", [NewRecord(b"a")])
        await client.produce("orders", [NewRecord(b"b")])
    first, second = sent_headers(cluster)
    assert (first.producer_id, first.base_sequence) == (second.producer_id, second.base_sequence)


def sent_identities(cluster: ToyCluster) -> list[tuple[int, int]]:
    """Return the distinct producer ids and epochs, in order.

    A request without a response fails its connection just after the call has given up. The next call's batch may
    already be on that connection, and is then sent again.
    """
    return list(dict.fromkeys((header.producer_id, header.producer_epoch) for header in sent_headers(cluster)))


@pytest.mark.usefixtures("patient_deadlines")
async def test_unknown_outcome_raises_the_epoch():
    cluster = cluster_with(1)
    cluster.scripts[ApiKey.PRODUCE].append(lambda *_: None)
    async with running(cluster) as client:
        with (
            impatient(SETTINGS, deadline_ms=300),
            pytest.raises(OutcomeUnknownError, match=r"orders-0.*300 ms") as error,
        ):
            await client.produce("orders", [NewRecord(b"a")])
        assert not error.value.retryable
        assert error.value.code == "outcome-unknown"
        await client.produce("orders", [NewRecord(b"b")])
    (producer_id, epoch), second = sent_identities(cluster)
    assert second == (producer_id, epoch + 1)
    assert contents(cluster) == [[b"b"]]


@pytest.mark.usefixtures("patient_deadlines")
async def test_unknown_outcome_in_the_last_epoch_replaces_the_producer_id():
    cluster = cluster_with(1)
    last = InitProducerIdResponse(producer_id=7, producer_epoch=2**15 - 1)
    cluster.scripts[ApiKey.INIT_PRODUCER_ID].append(lambda *_: last)
    cluster.scripts[ApiKey.PRODUCE].append(lambda *_: None)
    async with running(cluster) as client:
        with impatient(SETTINGS, deadline_ms=300), pytest.raises(OutcomeUnknownError):
            await client.produce("orders", [NewRecord(b"a")])
        await client.produce("orders", [NewRecord(b"b")])
    newest = (cluster.next_producer_id, 0)  # a repeated request for an id leaves the earlier one unused
    assert sent_identities(cluster) == [(7, 2**15 - 1), newest]


async def test_sequence_error_after_a_lost_response_raises_the_epoch():
    cluster = cluster_with(1)
    cluster.scripts[ApiKey.PRODUCE].extend([hang_up, reject(ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER)])
    async with running(cluster) as client:
        with pytest.raises(OutcomeUnknownError):
            await client.produce("orders", [NewRecord(b"a")])
        await client.produce("orders", [NewRecord(b"b")])
    first, _, last = sent_headers(cluster)
    assert (last.producer_id, last.producer_epoch) == (first.producer_id, first.producer_epoch + 1)


async def test_concurrent_calls_keep_each_partition_in_sequence():
    cluster = cluster_with(1, 1)
    async with running(cluster) as client:
        placed = await asyncio.gather(
            *(client.produce("orders", [NewRecord(b"%d" % index)], partition=index % 2) for index in range(20))
        )
    assert sorted(place.offset for (place,) in placed) == sorted([*range(10)] * 2)
    assert contents(cluster) == [[b"%d" % index for index in range(first, 20, 2)] for first in (0, 1)]


async def test_lost_connection_with_acks_1_is_an_unknown_outcome():
    cluster = cluster_with(1)
    cluster.scripts[ApiKey.PRODUCE].append(hang_up)
    async with running(cluster) as client:
        with pytest.raises(OutcomeUnknownError, match="connection") as error:
            await client.produce("orders", [NewRecord(b"a")], acks=ACKS_LEADER)
        assert not error.value.retryable
        assert error.value.code == "outcome-unknown"
        assert await client.produce("orders", [NewRecord(b"a")], acks=ACKS_LEADER) == (ProducedRecord(0, 0),)
    assert len(sent_headers(cluster)) == 2
    assert not any(header.has_producer_id for header in sent_headers(cluster))


async def test_acks_0_returns_no_offset():
    cluster = cluster_with(1)
    async with running(cluster) as client:
        assert await client.produce("orders", [NewRecord(b"a")], acks=ACKS_NONE) == (ProducedRecord(0, None),)
        await client.describe_cluster()
    assert contents(cluster) == [[b"a"]]


async def test_init_producer_id():
    cluster = cluster_with(1)
    async with running(cluster) as client:
        assert await client.init_producer_id() == ProducerIdentity(1_001, 0)
        assert await client.init_producer_id() == ProducerIdentity(1_002, 0)


# --- leaders, versions, errors --------------------------------------------------------------------------------


async def test_leader_change_is_followed():
    cluster = cluster_with(1, 2)
    async with running(cluster) as client:
        await client.produce("orders", [NewRecord(b"a")], partition=0)
        cluster.topics["orders"].logs[0].leader_id = 2
        assert await client.produce("orders", [NewRecord(b"b")], partition=0) == (ProducedRecord(0, 1),)
    assert contents(cluster)[0] == [b"a", b"b"]


async def test_dead_leader_is_replaced():
    cluster = cluster_with(2)
    async with running(cluster) as client:
        await client.produce("orders", [NewRecord(b"a")])
        await cluster.brokers[1].server.stop(drain_ms=0)
        cluster.topics["orders"].logs[0].leader_id = 1
        assert await client.produce("orders", [NewRecord(b"b")]) == (ProducedRecord(0, 1),)
    assert contents(cluster) == [[b"a", b"b"]]


@pytest.mark.usefixtures("patient_deadlines")
async def test_unreachable_leader_error_has_its_address():
    cluster = cluster_with(2)
    async with running(cluster, ClientSettings(deadline_ms=300, backoff_ms=1)) as client:
        await cluster.brokers[1].server.stop(drain_ms=0)
        message = r"broker 2 at 127\.0\.0\.1:\d+ .*refused"
        with pytest.raises(UnavailableError, match=message) as error:
            await client.produce("orders", [NewRecord(b"a")])
        assert error.value.retryable


@pytest.mark.usefixtures("patient_deadlines")
async def test_unknown_leader_is_an_error():
    cluster = cluster_with(1)
    cluster.topics["orders"].logs[0].leader_id = 9
    async with running(cluster, ClientSettings(deadline_ms=300, backoff_ms=1)) as client:
        with pytest.raises(UnavailableError, match=r"broker 9\b.*member"):
            await client.produce("orders", [NewRecord(b"a")])


async def test_transient_rejection_is_retried():
    cluster = cluster_with(1)
    cluster.scripts[ApiKey.PRODUCE].extend(
        [reject(ErrorCode.NOT_ENOUGH_REPLICAS), reject(ErrorCode.KAFKA_STORAGE_ERROR)]
    )
    async with running(cluster) as client:
        assert await client.produce("orders", [NewRecord(b"a")]) == (ProducedRecord(0, 0),)


@pytest.mark.parametrize(("has_topic_ids", "version"), [(True, 13), (False, 12)])
async def test_topic_id_is_used_when_available(has_topic_ids, version):
    cluster = ToyCluster()
    cluster.has_topic_ids = has_topic_ids
    cluster.add_topic("orders")
    async with running(cluster) as client:
        await client.produce("orders", [NewRecord(b"a")])
    assert cluster.versions_of(ProduceRequest) == [version]


async def test_zstd_needs_broker_support():
    cluster = cluster_with(1, versions={ApiKey.PRODUCE: Versions(0, 6)})
    async with running(cluster) as client:
        with pytest.raises(UnsupportedError, match=r"Produce .*0 to 6.* 7"):
            await client.produce("orders", [NewRecord(b"a")], compression=Compression.ZSTD)
        await client.produce("orders", [NewRecord(b"a")], compression=Compression.GZIP)


async def test_partial_failure_reports_the_appended_count():
    cluster = cluster_with(1, 1)
    async with running(cluster, SETTINGS) as client:
        await client.produce("orders", [NewRecord(b"a", key=b"1")])
        rejected = partition_of_key(b"x", partition_count=2)
        good_key = next(b"%d" % key for key in range(9) if partition_of_key(b"%d" % key, partition_count=2) != rejected)

        def reject_one(broker, request, version):
            if request.topic_data[0].partition_data[0].index == rejected:
                return produced(request, error_code=ErrorCode.POLICY_VIOLATION)
            return cluster.handle_produce(broker, request, version)

        cluster.scripts[ApiKey.PRODUCE].extend([reject_one] * 2)
        records = [NewRecord(b"a", key=good_key), NewRecord(b"b", key=b"x"), NewRecord(b"c", key=good_key)]
        with pytest.raises(KafkaError, match="POLICY_VIOLATION") as error:
            await client.produce("orders", records)
    assert "2 of 3" in error.value.hint


@pytest.mark.sample(1)
async def test_partition_count_auto_creates_the_topic():
    cluster = cluster_with(1, 1, 1)
    async with running(cluster) as client:
        assert await client.partition_count("orders") == 3
        assert await client.partition_count("made on demand") == 1
        cluster.may_create = False
        with pytest.raises(NotFoundError, match="nowhere"):
            await client.partition_count("nowhere")


async def test_topic_reported_unknown_during_creation_is_retried():
    cluster = cluster_with(1)
    cluster.may_create = False
    async with running(cluster) as client:
        counting = asyncio.create_task(client.partition_count("soon"))
        await async_wait_until(lambda: any(request.topics for request in cluster.requests_of(MetadataRequest)))
        cluster.add_topic("soon", leaders=(1, 1))
        assert await counting == 2
