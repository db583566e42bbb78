"""Consuming against a toy cluster."""

import asyncio

import pytest

from exactlog.client.ports import LATEST, ClientSettings, IsolationLevel
from exactlog.core.codec.wire_types import Versions
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import (
    DecodeError,
    KafkaError,
    NotFoundError,
    OffsetOutOfRangeError,
    UnavailableError,
)
from exactlog.core.model.ids import TopicPartition
from exactlog.core.protocol.api_keys import ApiKey
from exactlog.core.protocol.messages.fetch import (
    AbortedTransaction,
    FetchableTopicResponse,
    FetchRequest,
    FetchResponse,
    PartitionData,
)
from exactlog.core.record.batch_builder import NewRecord, build_batch
from exactlog.core.record.control_record_format import TransactionMarker
from tests.support.stored_bytes import build_marker_batch
from tests.unit.client.toy_broker import SETTINGS, HangUpError, ToyCluster, ToyLog, running

PLACE = TopicPartition("orders", 0)
OTHER = TopicPartition("orders", 1)


def fill(log: ToyLog, *values: bytes) -> None:
    """Append one batch with these values."""
    log.append(build_batch([NewRecord(value, timestamp_ms=0) for value in values]))


def cluster_with(*leaders: int, **options) -> ToyCluster:
    cluster = ToyCluster(broker_count=max(2, *leaders), **options)
    for index, log in enumerate(cluster.add_topic("orders", leaders=leaders).logs):
        fill(log, b"%d0" % index, b"%d1" % index)
        fill(log, b"%d2" % index)
    return cluster


async def values_of(records) -> list[bytes]:
    return [consumed.record.value async for consumed in records]


async def test_consume_at_yields_only_the_given_offsets_and_skips_far_with_small_fetches():
    cluster = ToyCluster(broker_count=1)
    (log,) = cluster.add_topic("orders", leaders=(1,)).logs
    for first in range(0, 1_000, 4):
        fill(log, *(b"%d" % offset for offset in range(first, first + 4)))
    log.append(build_marker_batch(TransactionMarker(True, 0), producer_id=1, producer_epoch=0, timestamp_ms=0))
    async with running(cluster) as client:
        assert await values_of(client.consume_at(PLACE, [])) == []
        assert await values_of(client.consume_at(PLACE, [1, 3, 9, 999, 1_000])) == [b"1", b"3", b"9", b"999"]

    fetches = [request for _, request in cluster.brokers[0].requests if isinstance(request, FetchRequest)]
    assert fetches[0].topics[0].partitions[0].fetch_offset == 1
    assert all(fetch.topics[0].partitions[0].partition_max_bytes < 10_000 for fetch in fetches)


async def test_consume_stops_before_the_end_offset():
    cluster = cluster_with(1)
    async with running(cluster) as client:
        consumed = [found async for found in client.consume({PLACE: 0}, ends={PLACE: 3})]
        assert [found.record.value for found in consumed] == [b"00", b"01", b"02"]
        assert [found.record.offset for found in consumed] == [0, 1, 2]
        assert [found.batch.base_offset for found in consumed] == [0, 0, 2]
        assert {found.place for found in consumed} == {PLACE}
        assert await values_of(client.consume({PLACE: 1}, ends={PLACE: 2})) == [b"01"]
        assert await values_of(client.consume({PLACE: 2}, ends={PLACE: 2})) == []
        assert await values_of(client.consume({}, ends={})) == []


async def test_partitions_of_several_leaders_keep_their_order():
    cluster = cluster_with(1, 2)
    async with running(cluster) as client:
        ends = {
            place: found.offset for place, found in (await client.list_offsets({PLACE: LATEST, OTHER: LATEST})).items()
        }
        values = await values_of(client.consume({PLACE: 0, OTHER: 1}, ends=ends))
    assert [value for value in values if value.startswith(b"0")] == [b"00", b"01", b"02"]
    assert [value for value in values if value.startswith(b"1")] == [b"11", b"12"]


async def test_partition_without_an_end_is_followed():
    cluster = cluster_with(1)
    async with running(cluster) as client:
        records = client.consume({PLACE: 2})
        assert (await anext(records)).record.value == b"02"
        coming = asyncio.create_task(anext(records))
        await client.describe_cluster()
        fill(cluster.topics["orders"].logs[0], b"new")
        assert (await coming).record.value == b"new"
        await records.aclose()


def with_transactions() -> ToyCluster:
    cluster = ToyCluster()
    log = cluster.add_topic("orders").logs[0]
    for producer_id, value, is_commit in [(1, b"aborted", False), (2, b"committed", True)]:
        record = NewRecord(value, timestamp_ms=0)
        log.append(
            build_batch([record], producer_id=producer_id, producer_epoch=0, base_sequence=0, is_transactional=True)
        )
        marker = TransactionMarker(is_commit, 0)
        log.append(build_marker_batch(marker, producer_id=producer_id, producer_epoch=0, timestamp_ms=0))
    log.aborted = [AbortedTransaction(producer_id=1, first_offset=0)]
    return cluster


async def test_aborted_records_are_hidden_by_default():
    cluster = with_transactions()
    async with running(cluster) as client:
        everything = client.consume({PLACE: 0}, ends={PLACE: 4}, isolation=IsolationLevel.READ_UNCOMMITTED)
        assert await values_of(everything) == [b"aborted", b"committed"]
        assert await values_of(client.consume({PLACE: 0}, ends={PLACE: 4})) == [b"committed"]
        lists = client.consume_lists({PLACE: 0}, ends={PLACE: 4})
        assert [record.value async for _, records in lists for record in records] == [b"committed"]
    assert [request.isolation_level for request in cluster.requests_of(FetchRequest)] == [0, 1, 1]


async def test_control_records_are_returned_on_request():
    cluster = with_transactions()
    async with running(cluster) as client:
        records = client.consume(
            {PLACE: 0}, ends={PLACE: 4}, isolation=IsolationLevel.READ_UNCOMMITTED, include_control=True
        )
        assert [(found.record.offset, found.batch.is_control) async for found in records] == [
            (0, False),
            (1, True),
            (2, False),
            (3, True),
        ]


@pytest.mark.parametrize(("has_topic_ids", "highest", "version"), [(True, 18, 18), (False, 18, 12), (True, 11, 11)])
async def test_topic_id_is_used_when_available(has_topic_ids, highest, version):
    cluster = ToyCluster(versions={ApiKey.FETCH: Versions(4, highest)})
    cluster.has_topic_ids = has_topic_ids
    fill(cluster.add_topic("orders").logs[0], b"a")
    async with running(cluster) as client:
        assert await values_of(client.consume({PLACE: 0}, ends={PLACE: 1})) == [b"a"]
    assert cluster.versions_of(FetchRequest) == [version]


# --- failures -------------------------------------------------------------------------------------------------


async def test_leader_change_is_followed():
    cluster = cluster_with(1)
    async with running(cluster) as client:
        records = client.consume({PLACE: 0}, ends={PLACE: 4})
        assert (await anext(records)).record.value == b"00"
        fill(cluster.topics["orders"].logs[0], b"03")
        cluster.topics["orders"].logs[0].leader_id = 2
        assert await values_of(records) == [b"01", b"02", b"03"]


async def test_reconnect_delivers_no_duplicates():
    def hang_up(*_):
        raise HangUpError

    cluster = cluster_with(1)
    cluster.scripts[ApiKey.FETCH].extend([hang_up, hang_up])
    async with running(cluster) as client:
        assert await values_of(client.consume({PLACE: 0}, ends={PLACE: 3})) == [b"00", b"01", b"02"]


async def test_missing_topic_is_not_found():
    async with running(ToyCluster()) as client:
        with pytest.raises(NotFoundError, match="orders"):
            await values_of(client.consume({PLACE: 0}))


async def test_deleted_offset_error_has_the_log_start():
    cluster = cluster_with(1)
    cluster.topics["orders"].logs[0].log_start = 2
    async with running(cluster) as client:
        with pytest.raises(OffsetOutOfRangeError, match=r"orders-0.*offset 1\b.*\b2\b") as error:
            await values_of(client.consume({PLACE: 1}, ends={PLACE: 3}))
    assert error.value.oldest == 2


async def test_offset_past_the_end_is_an_error():
    async with running(cluster_with(1)) as client:
        with pytest.raises(KafkaError, match=r"OFFSET_OUT_OF_RANGE \(offset 9 "):
            await values_of(client.consume({PLACE: 9}))


async def test_permanent_error_in_one_partition_ends_the_read():
    def forbid_one(broker, request, version):
        response = cluster.handle_fetch(broker, request, version)
        (topic,) = response.responses
        well, _ = topic.partitions
        rejected = PartitionData(partition_index=1, error_code=ErrorCode.TOPIC_AUTHORIZATION_FAILED)
        return FetchResponse(responses=(FetchableTopicResponse(topic_id=topic.topic_id, partitions=(well, rejected)),))

    cluster = cluster_with(1, 1)
    cluster.scripts[ApiKey.FETCH].append(forbid_one)
    async with running(cluster) as client:
        with pytest.raises(KafkaError, match=r"orders-1.*TOPIC_AUTHORIZATION_FAILED"):
            await values_of(client.consume({PLACE: 0, OTHER: 0}, ends={PLACE: 3, OTHER: 3}))


@pytest.mark.usefixtures("patient_deadlines")
async def test_leaderless_partition_fails_the_read_only_at_the_deadline():
    cluster = cluster_with(1, -1)
    settings = ClientSettings(deadline_ms=300, backoff_ms=1, fetch_wait_ms_max=1)
    async with running(cluster, settings) as client:
        records = client.consume({PLACE: 0, OTHER: 0})
        assert [(await anext(records)).record.value for _ in range(3)] == [b"00", b"01", b"02"]
        with pytest.raises(UnavailableError, match=r"orders-1.*300 ms.*LEADER_NOT_AVAILABLE"):
            await anext(records)


async def test_corrupt_batch_error_names_the_partition():
    cluster = cluster_with(1)
    cluster.topics["orders"].logs[0].batches[-1] ^= 1
    async with running(cluster) as client:
        records = client.consume({PLACE: 0}, ends={PLACE: 3})
        assert [(await anext(records)).record.value for _ in range(2)] == [b"00", b"01"]
        with pytest.raises(DecodeError, match=r"orders-0.*offset 2\b.*checksum"):
            await anext(records)


async def test_unrequested_partition_is_malformed():
    strange = FetchResponse(responses=(FetchableTopicResponse(partitions=(PartitionData(partition_index=7),)),))
    cluster = cluster_with(1)
    cluster.scripts[ApiKey.FETCH].append(lambda *_: strange)
    async with running(cluster, SETTINGS) as client:
        with pytest.raises(DecodeError, match="-7"):
            await values_of(client.consume({PLACE: 0}, ends={PLACE: 3}))
