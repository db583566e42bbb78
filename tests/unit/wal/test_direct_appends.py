"""A region that writes direct appends to a served broker: one request, stored once, and fenced by a successor."""

import asyncio

import pytest

from exactlog.broker.apis import api_versions
from exactlog.broker.coordinator.transactions import TransactionCoordinator
from exactlog.client import ClientSettings, NewRecord, TopicPartition, connect
from exactlog.client.ports import LATEST
from exactlog.client.wire.connection import WireConnection
from exactlog.core.model.errors import UnavailableError
from exactlog.core.protocol.messages.api_versions import SupportedFeatureKey
from exactlog.core.protocol.messages.produce import APPEND_FEATURE, ProduceRequest, ProduceResponse
from exactlog.testing import Broker, ErrorCode
from exactlog.wal import RegionFenced, RegionTopicsError, Wal, WriteOutcomeUnknownError
from tests.support.patience import impatient
from tests.support.sent_requests import recorded_requests

SETTINGS = ClientSettings(backoff_ms=2, backoff_ms_max=20)
DAY_MS = 86_400_000
DATA = TopicPartition("wal_data_1", 0)


@pytest.fixture
def broker(tmp_path):
    with Broker(tmp_path / "broker") as running:
        yield running


@pytest.fixture
def url(broker):
    return f"kafka://{broker.bootstrap_servers}"


@pytest.fixture
async def region(url):
    async with Wal.open(url, settings=SETTINGS, clean_interval_s=None) as wal:
        opened = await wal.open_region(1, create=True)
        await opened.write(3, [b"first"])
        yield opened


async def stored(url):
    """Return the payloads, and check that the topic has no other records, which a reader would skip as duplicates."""
    async with Wal.open(url, clean_interval_s=None) as wal:
        region = await wal.open_region(1, read_only=True)
        payloads = [entry.payload async for entry in region.scan()]
        assert (await region.stats()).end == len(payloads)
        return payloads


async def restart(broker, url):
    """Start the broker, and wait until it has loaded the region's transactional id.

    Before that a write falls back to a transaction, and `stored` would take its marker for a duplicate.
    """
    await asyncio.to_thread(broker.start)
    async with connect(url) as client:
        await client.describe_transaction("wal_wal_1")


async def leave_unknown(broker, region, *, is_applied):
    """Lose the first request or its response, and reject the retries until the write gives up."""
    lose = broker.faults.drop_response if is_applied else broker.faults.drop
    lose("Produce", times=1)
    with broker.faults.fail("Produce", ErrorCode.UNKNOWN_SERVER_ERROR), pytest.raises(WriteOutcomeUnknownError):
        await region.write(3, [b"unknown"])


async def test_write_is_one_request(monkeypatch, url, region):
    requests = recorded_requests(monkeypatch)
    assert await region.write(3, [b"a", b"b"]) == 3
    assert [type(request) for request in requests] == [ProduceRequest]
    assert await stored(url) == [b"first", b"a", b"b"]


@pytest.mark.parametrize("way", ["drop", "drop_response"])
async def test_lost_request_or_response_stores_the_entries_once(broker, url, region, way):
    getattr(broker.faults, way)("Produce", times=2)
    assert await region.write(3, [b"a", b"b"]) == 3
    assert await region.write(3, [b"c"]) == 4
    assert await stored(url) == [b"first", b"a", b"b", b"c"]


@pytest.mark.parametrize("is_applied", [True, False])
@pytest.mark.parametrize("event", ["nothing", "kill", "producer expires"])
async def test_unknown_write_is_resolved_before_the_next(broker, url, region, event, is_applied):
    await leave_unknown(broker, region, is_applied=is_applied)
    if event == "kill":
        await asyncio.to_thread(broker.kill)
        await restart(broker, url)
    elif event == "producer expires":
        broker.clock.advance_ms(2 * DAY_MS)

    unknown = [b"unknown"] * (is_applied or event != "kill")  # only the same broker process accepts the retry
    assert await region.sequence_num(3) == 1 + len(unknown)
    await region.write(3, [b"last"])
    assert await stored(url) == [b"first", *unknown, b"last"]


async def test_write_before_the_coordinator_has_loaded_is_a_transaction(monkeypatch, broker, url, region):
    await leave_unknown(broker, region, is_applied=False)
    monkeypatch.setattr(TransactionCoordinator, "start", lambda _: None)  # only a request now loads the id
    await asyncio.to_thread(broker.kill)
    await asyncio.to_thread(broker.start)

    assert await region.write(3, [b"last"]) == 2
    progress = []
    assert [entry.payload async for entry in region.scan(on_progress=progress.append)] == [b"first", b"last"]
    assert progress[-1].duplicate_count == 0
    async with connect(url) as client:
        records = client.consume({DATA: 0}, ends={DATA: 3}, include_control=True)
        assert [found.batch.is_control async for found in records] == [False, False, True]


@pytest.mark.parametrize("is_applied", [True, False])
async def test_successor_sees_the_outcome_of_an_unknown_write_and_fences_its_retry(broker, url, region, is_applied):
    await leave_unknown(broker, region, is_applied=is_applied)
    async with Wal.open(url, clean_interval_s=None) as wal:
        successor = await wal.open_region(1)
        with pytest.raises(RegionFenced):
            await region.write(3, [b"late"])
        assert await successor.write(3, [b"next"]) == 2 + is_applied
    assert await stored(url) == [b"first", *[b"unknown"] * is_applied, b"next"]


async def test_first_attempt_that_arrives_after_its_rejected_retry_is_not_appended(monkeypatch, broker, url, region):
    send, delayed = WireConnection.request, []

    async def delay_first(connection, request, response, **options):
        if isinstance(request, ProduceRequest) and not delayed:
            delayed.append((request, options))
            broker.faults.fence("wal_wal_1")
            raise UnavailableError("no response")
        return await send(connection, request, response, **options)

    monkeypatch.setattr(WireConnection, "request", delay_first)
    with pytest.raises(RegionFenced):
        await region.write(3, [b"delayed"])
    async with connect(url) as client:
        ((request, options),) = delayed
        response = await send(await client._cluster.any_connection(), request, ProduceResponse, **options)
    (result,) = response.responses[0].partition_responses
    assert result.direct.log_token != request.topic_data[0].partition_data[0].direct.log_token
    assert await stored(url) == [b"first"]


@pytest.mark.usefixtures("patient_deadlines")
async def test_write_to_a_stopped_broker_is_reported_as_not_written(broker, url, region):
    await asyncio.to_thread(broker.stop)
    with impatient(SETTINGS, deadline_ms=300), pytest.raises(UnavailableError):
        await region.stats()  # the client notices that its connection is closed
    with impatient(SETTINGS, deadline_ms=300), pytest.raises(UnavailableError) as failure:
        await region.write(3, [b"lost"])
    await restart(broker, url)

    assert not isinstance(failure.value, WriteOutcomeUnknownError)
    await region.write(3, [b"last"])
    assert await stored(url) == [b"first", b"last"]


async def test_write_to_a_recreated_topic_of_the_same_length_is_rejected(url, region):
    async with connect(url) as client:
        await client.delete_topic("wal_data_1")
        await client.create_topic("wal_data_1", partitions=1)
        await client.produce("wal_data_1", [NewRecord(b"other")], partition=0)
        with pytest.raises(RegionTopicsError):
            await region.write(3, [b"late"])
        (end,) = (await client.list_offsets({DATA: LATEST})).values()
    assert end.offset == 1


async def test_write_above_one_batch_is_a_transaction_between_direct_appends(region):
    large = [bytes([number]) * 600_000 for number in range(3)]
    assert await region.write(3, large) == 4
    assert await region.write(3, [b"last"]) == 5
    assert [entry.payload async for entry in region.scan()] == [b"first", *large, b"last"]


async def test_busy_owner_renews_its_transactional_id_before_it_expires(broker, url, region):
    async with connect(url) as client:
        owner = (await client.describe_transaction("wal_wal_1")).producer_id
        for _ in range(3):
            broker.clock.advance_ms(4 * DAY_MS)
            await region.write(3, [b"entry"])
        assert (await client.describe_transaction("wal_wal_1")).producer_id == owner


async def test_broker_without_the_feature_gets_no_conditions(monkeypatch, broker, url, region):
    """Such a broker would ignore them. It takes over while the outcome of a direct append is unknown."""
    await leave_unknown(broker, region, is_applied=True)
    level_1 = SupportedFeatureKey(name=APPEND_FEATURE, min_version=1, max_version=1)
    monkeypatch.setattr(api_versions, "SUPPORTED_FEATURES", (level_1,))
    await asyncio.to_thread(broker.restart)
    requests = recorded_requests(monkeypatch)

    assert await region.write(3, [b"last"]) == 3
    produced = [each.topic_data[0].partition_data[0] for each in requests if isinstance(each, ProduceRequest)]
    assert {part.direct for part in produced} == {None}
    assert [entry.payload async for entry in region.scan()] == [b"first", b"unknown", b"last"]
