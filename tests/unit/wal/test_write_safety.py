"""Invalid arguments, unknown commit outcomes, and transactional ids that expire or time out."""

import asyncio
import itertools

import pytest

from exactlog.client import ClientSettings, connect
from exactlog.client.wire import transactional_producer
from exactlog.core.model.errors import NotFoundError, UnavailableError
from exactlog.testing import Broker, ErrorCode
from exactlog.wal import Included, RegionFenced, Wal, WriteOutcomeUnknownError
from exactlog.wal.client_backend import ClientBackend
from tests.support.broker_fixtures import KAFKA_EXPIRY
from tests.support.patience import impatient
from tests.support.waiting import async_wait_until

SETTINGS = ClientSettings(backoff_ms=2, backoff_ms_max=20)
TRANSACTION_TIMEOUT_MS = 600_000
EIGHT_DAYS_MS = 8 * 24 * 3_600_000


@pytest.fixture(params=[0, 2], ids=["transaction.version=0", "transaction.version=2"])
def broker(request, monkeypatch, transactions_only):
    monkeypatch.setattr(transactional_producer, "transaction_version_of", lambda _: request.param)
    with Broker(config=KAFKA_EXPIRY) as running:
        yield running


@pytest.fixture
async def client(broker):
    async with connect(f"kafka://{broker.bootstrap_servers}", SETTINGS) as connected:
        yield connected


@pytest.fixture
async def region(client):
    async with Wal.open(ClientBackend(client, transaction_timeout_ms=TRANSACTION_TIMEOUT_MS)) as wal:
        opened = await wal.open_region(1, create=True)
        await opened.write(3, [b"first"])
        yield opened


async def stored(client):
    async with Wal.open(ClientBackend(client)) as wal:
        return [(entry.sequence, entry.payload) async for entry in (await wal.open_region(1)).scan()]


async def expire_transactional_id(broker, client):
    async def is_expired():
        broker.clock.advance_ms(EIGHT_DAYS_MS)
        try:
            await client.describe_transaction("wal_wal_1")
        except NotFoundError:
            return True
        return False

    await async_wait_until(is_expired)


async def leave_commit_unknown(broker, region, *, is_applied):
    """Fail the first EndTxn before or after it is applied, and all retries until the write gives up."""
    fail = broker.faults.fail_after if is_applied else broker.faults.fail

    def shorten_deadline(_):
        limits.__enter__()
        return True

    limits = impatient(SETTINGS, deadline_ms=30)
    fail("EndTxn", ErrorCode.NOT_COORDINATOR, times=1, when=shorten_deadline)
    broker.faults.fail("EndTxn", ErrorCode.UNKNOWN_SERVER_ERROR, times=1)
    with broker.faults.fail("EndTxn", ErrorCode.CONCURRENT_TRANSACTIONS):
        with pytest.raises(WriteOutcomeUnknownError):
            await region.write(3, [b"unknown"])
        limits.__exit__(None, None, None)
        await region.stats()  # the last retry may still be on its way, and must meet the fault too


async def test_write_succeeds_after_the_transactional_id_expired(broker, client, region):
    await region.write_snapshot()
    await expire_transactional_id(broker, client)

    assert await region.write(3, [b"second"]) == 2
    assert await stored(client) == [(1, b"first"), (2, b"second")]


@pytest.mark.parametrize("change", [lambda other: other.write(3, [b"other"]), lambda other: other.drop_table(3)])
async def test_owner_stays_fenced_after_its_successors_id_expired(broker, client, region, change):
    async with Wal.open(ClientBackend(client)) as wal:
        await change(await wal.open_region(1))
    await expire_transactional_id(broker, client)

    with pytest.raises(RegionFenced):
        await region.write(3, [b"late"])
    assert (2, b"late") not in await stored(client)


@pytest.mark.parametrize("is_applied", [True, False])
async def test_unknown_commit_is_resolved_from_the_log_after_the_id_expired(broker, client, region, is_applied):
    await leave_commit_unknown(broker, region, is_applied=is_applied)
    await expire_transactional_id(broker, client)

    await region.write(3, [b"last"])

    assert await stored(client) == list(enumerate([b"first", *[b"unknown"] * is_applied, b"last"], start=1))


async def time_out_transaction(broker, client):
    """Let the timeout pass for the broker only, as it does while the writer's machine is suspended."""
    async with asyncio.timeout(60):
        while (await client.describe_transaction("wal_wal_1")).is_open:
            broker.clock.advance_ms(TRANSACTION_TIMEOUT_MS)
            await asyncio.sleep(0.01)


async def test_write_succeeds_after_its_own_transaction_timed_out(broker, client, region):
    await leave_commit_unknown(broker, region, is_applied=False)
    await time_out_transaction(broker, client)

    assert await region.write(3, [b"second"]) == 2
    assert await stored(client) == [(1, b"first"), (2, b"second")]


async def test_write_succeeds_after_a_second_outage_lost_the_response_to_its_recovery(broker, client, region):
    loop, attempts = asyncio.get_running_loop(), itertools.count(1)
    real_time = loop.time

    def pass_deadline_at_third_attempt(_):
        # The deadline is already scheduled, so a shorter setting would not move it. The loop ends with this test.
        if next(attempts) == 3:
            loop.time = lambda: real_time() + SETTINGS.deadline_ms / 1_000
        return True

    await leave_commit_unknown(broker, region, is_applied=False)
    await time_out_transaction(broker, client)
    with (
        broker.faults.fail_after("InitProducerId", ErrorCode.NOT_COORDINATOR, when=pass_deadline_at_third_attempt),
        pytest.raises(UnavailableError),
    ):
        await region.write(3, [b"lost"])

    assert await region.write(3, [b"second"]) == 2
    assert await stored(client) == [(1, b"first"), (2, b"second")]


async def test_timed_out_owner_does_not_take_the_id_from_an_owner_that_opens_meanwhile(
    broker, client, region, monkeypatch
):
    describe, opened = transactional_producer.describe_with_coordinator, []

    async def describe_before_a_takeover(*arguments, **options):
        described = await describe(*arguments, **options)
        opened.append(await other.open_region(1))
        return described

    await leave_commit_unknown(broker, region, is_applied=False)
    await time_out_transaction(broker, client)
    monkeypatch.setattr(transactional_producer, "describe_with_coordinator", describe_before_a_takeover)
    async with Wal.open(ClientBackend(client)) as other:
        with pytest.raises(RegionFenced):
            await region.write(3, [b"late"])
        assert await opened[0].write(3, [b"other"]) == 2


@pytest.mark.parametrize(
    ("table", "entries", "error"),
    [
        (3, b"abc", TypeError),
        (3, {b"key": b"value"}, TypeError),
        (3, [5], TypeError),
        (3, ["text"], TypeError),
        ("3", [b"a"], TypeError),
        (-1, [b"a"], ValueError),
        (2**64, [b"a"], ValueError),
    ],
)
async def test_invalid_write_is_rejected_without_affecting_concurrent_writes(table, entries, error):
    async with Wal.open("memory:") as wal:
        region = await wal.open_region(1, create=True)

        good, *bad = await asyncio.gather(
            region.write(4, [b"good"]),
            region.write(table, entries),
            region.write_batch({5: [b"x"], table: entries}),
            return_exceptions=True,
        )

        assert (good, [isinstance(result, error) for result in bad]) == (1, [True, True])
        assert [entry.payload async for entry in region.scan()] == [b"good"]


async def test_numpy_integers_are_accepted_as_ids_and_sequences(client):
    number = pytest.importorskip("numpy").int64
    async with Wal.open(ClientBackend(client)) as wal:
        region = await wal.open_region(number(1), create=True)
        await region.write(number(3), [b"a", b"b", b"c"])
        await region.mark_deleted(number(3), number(1))

        scanned = [entry.payload async for entry in region.scan(tables=[number(3)])]
        read = [entry.payload async for entry in region.read(number(3), Included(number(3)), Included(number(3)))]

    assert (scanned, read) == ([b"b", b"c"], [b"c"])
