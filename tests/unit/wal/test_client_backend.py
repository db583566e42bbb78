"""A region that writes transactions to a broker that fails requests: each write is stored once or not at all."""

import asyncio

import pytest

from exactlog.client import ClientSettings, connect
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import ExactlogError, KafkaError, UnavailableError
from exactlog.core.record.batch_builder import NewRecord
from exactlog.core.wal.region_topics import RegionTopics
from exactlog.core.wal.write_batches import WriteBatch
from exactlog.wal import RegionTopicsError, Wal, WriteOutcomeUnknownError, region_opening
from tests.contract.wal_backends import new_namespace
from tests.support.patience import impatient
from tests.support.waiting import async_wait_until

pytestmark = pytest.mark.usefixtures("transactions_only")

SETTINGS = ClientSettings(backoff_ms=20)


@pytest.fixture
def faults(exactlog_faults):
    return exactlog_faults


@pytest.fixture
def namespace():
    return new_namespace()


@pytest.fixture
async def wal(exactlog_broker, namespace):
    url = f"kafka://{exactlog_broker.bootstrap_servers}"
    async with Wal.open(url, namespace=namespace, settings=SETTINGS, clean_interval_s=None) as found:
        yield found


@pytest.fixture
async def region(wal):
    found = await wal.open_region(1, create=True)
    await found.write(3, [b"first"])
    return found


async def payloads(region):
    return [(entry.sequence, entry.payload) async for entry in region.scan()]


async def is_stable(wal, namespace):
    """Return whether the last stable offset is at the log end. Markers can follow the response, so callers wait."""
    bounds = await wal._open_backend().bounds(RegionTopics(namespace, 1).data)
    return bounds.stable_end == bounds.end


async def test_lost_produce_response_stores_entries_once(faults, region):
    faults.drop_response("Produce", times=1)

    assert await region.write(3, [b"second"]) == 2
    assert await payloads(region) == [(1, b"first"), (2, b"second")]


async def test_lost_commit_response_stores_entries_once(faults, region):
    faults.drop_response("EndTxn", times=1)

    assert await region.write(3, [b"second"]) == 2
    assert await payloads(region) == [(1, b"first"), (2, b"second")]


@pytest.mark.slow
@pytest.mark.parametrize("way", ["drop", "drop_response"])
async def test_unconfirmed_commit_is_resolved_later(faults, region, way):
    getattr(faults, way)("EndTxn")
    with impatient(SETTINGS, deadline_ms=2_000), pytest.raises(WriteOutcomeUnknownError):
        await region.write(3, [b"second"])
    with impatient(SETTINGS, deadline_ms=2_000), pytest.raises(ExactlogError):
        await region.write(3, [b"third"])
    faults.clear()

    assert await region.sequence_num(3) == 2
    assert await region.write(3, [b"third"]) == 3
    assert await payloads(region) == [(1, b"first"), (2, b"second"), (3, b"third")]


@pytest.mark.slow
async def test_dropped_write_takes_no_sequence_and_blocks_no_reader(faults, wal, namespace, region):
    faults.drop("Produce")
    with impatient(SETTINGS, deadline_ms=2_000), pytest.raises(UnavailableError):
        await region.write(3, [b"lost"])
    faults.clear()

    await async_wait_until(lambda: is_stable(wal, namespace))
    assert await region.write(3, [b"second"]) == 2
    assert await payloads(region) == [(1, b"first"), (2, b"second")]


@pytest.mark.slow
async def test_write_without_any_produce_response_is_aborted(faults, wal, namespace, region):
    faults.drop_response("Produce")
    with impatient(SETTINGS, deadline_ms=2_000), pytest.raises(UnavailableError):
        await region.write(3, [b"lost"])
    faults.clear()

    assert await region.write(3, [b"second"]) == 2
    await async_wait_until(lambda: is_stable(wal, namespace))
    assert await payloads(region) == [(1, b"first"), (2, b"second")]


async def test_rejected_write_does_not_affect_the_next(faults, region):
    faults.fail("Produce", ErrorCode.TOPIC_AUTHORIZATION_FAILED, times=1)
    with pytest.raises(KafkaError) as rejected:
        await region.write(3, [b"refused"])
    assert rejected.value.error_code is ErrorCode.TOPIC_AUTHORIZATION_FAILED

    assert await region.write(3, [b"second"]) == 2


async def test_rejected_group_is_retried_one_by_one(faults, region):
    faults.fail("Produce", ErrorCode.TOPIC_AUTHORIZATION_FAILED, times=1)
    first = asyncio.create_task(region.write(3, [b"x"]))
    await asyncio.sleep(0)

    results = await asyncio.gather(first, *(region.write(4, [b"y"]) for _ in range(3)), return_exceptions=True)

    assert sum(isinstance(result, KafkaError) for result in results) <= 1
    assert await region.sequence_num(4) + await region.sequence_num(3) == 1 + 4 - sum(
        isinstance(result, KafkaError) for result in results
    )


async def test_rejected_commit_leaves_nothing_open(faults, wal, namespace, region):
    faults.fail("EndTxn", ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED)
    with pytest.raises(KafkaError):
        await region.write(3, [b"refused"])
    faults.clear()

    assert await region.write(3, [b"second"]) == 2
    await async_wait_until(lambda: is_stable(wal, namespace))
    assert await payloads(region) == [(1, b"first"), (2, b"second")]


@pytest.mark.parametrize("api", ["Produce", "EndTxn"])
async def test_cancelled_append_is_stored_once_or_not_at_all(faults, region, api):
    with faults.delay(api, 3_600_000, times=1) as delayed:
        writing = asyncio.create_task(region._writer.write([WriteBatch(((3, (b"second",)),))]))
        await asyncio.to_thread(delayed.wait_for_hits)
        writing.cancel()
        delayed.remove()
        with pytest.raises(asyncio.CancelledError):
            await writing

    last = await region.sequence_num(3)
    assert last == (1 if api == "Produce" else 2)
    assert await region.write(3, [b"third"]) == last + 1
    assert [payload for _, payload in await payloads(region)][-1] == b"third"


async def test_failed_deletion_is_done_by_the_next_clean(faults, region):
    await region.write(3, [b"second"])
    await region.mark_deleted(3, 1)
    faults.fail("DeleteRecords", ErrorCode.TOPIC_AUTHORIZATION_FAILED)
    with pytest.raises(KafkaError):
        await region.clean()
    faults.clear()

    assert (await region.clean()).deleted_before is not None
    assert await payloads(region) == [(2, b"second")]


async def test_foreign_open_transaction_blocks_the_opening(exactlog_broker, monkeypatch, wal, namespace, region):
    monkeypatch.setattr(region_opening, "_STABLE_TRIES", 1)
    topic = RegionTopics(namespace, 1).data
    await wal.close_region(1)
    async with (
        connect(f"kafka://{exactlog_broker.bootstrap_servers}") as stranger,
        stranger.transactional_producer(f"stranger of {namespace}") as producer,
    ):
        await producer.begin()
        await producer.produce(topic, [NewRecord(b"foreign")], partition=0)

        with pytest.raises(UnavailableError, match="offset 2"):
            await wal.open_region(1)
        assert len(await payloads(await wal.open_region(1, read_only=True))) == 1
        await producer.abort()

    assert await (await wal.open_region(1)).write(3, [b"second"]) == 2


async def test_topic_with_two_partitions_is_rejected(exactlog_broker, namespace, wal):
    exactlog_broker.create_topic(f"{namespace}_data_1", partitions=2)
    exactlog_broker.create_topic(f"{namespace}_meta_1")

    with pytest.raises(RegionTopicsError, match="2 partitions"):
        await wal.open_region(1)


async def test_retention_of_an_existing_topic_is_reported(exactlog_broker, namespace, wal):
    exactlog_broker.create_topic(f"{namespace}_data_1", config={"retention.ms": 1_000})
    exactlog_broker.create_topic(f"{namespace}_meta_1", config={"retention.ms": -1})

    region = await wal.open_region(1)

    (finding,) = region.findings
    assert f"{namespace}_data_1" in finding
    assert "retention.ms=1000" in finding
