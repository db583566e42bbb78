"""The Cassandra store on a real node that is killed, holds large events, or has many tombstones."""

import asyncio
import itertools
from contextlib import suppress
from datetime import date
from uuid import uuid4

import pytest
from cassandra import ReadFailure

from exactlog.core.journal.batch_optimizer import optimize_actions
from exactlog.core.journal.events import Event
from exactlog.core.journal.expiry import ExpireAfter
from exactlog.core.journal.keys import JournalKey
from exactlog.core.journal.payload import BinaryPayload
from exactlog.core.model.ids import TopicPartition
from exactlog.journal import Journals, Retriable
from exactlog.journal.stores.cassandra_pages import EVENT_PAGE_BYTES, FIRST_PAGE_EVENTS, PAGE_EVENTS_MAX
from exactlog.journal.stores.store_url import journal_store
from exactlog.testing import Broker
from exactlog.testing.journal_store_contract.action_script import ActionScript, apply, seq_nrs
from tests.support.waiting import async_wait_until
from tests.unit.journal.interleaving import after_next_call

pytestmark = [pytest.mark.peer, pytest.mark.slow, pytest.mark.xdist_group("cassandra")]


@pytest.fixture
async def store(apache_cassandra):
    async with journal_store(f"cassandra://127.0.0.1:{apache_cassandra.port}/limits") as store:
        yield store


@pytest.fixture
def key():
    return JournalKey(f"accounts-{uuid4()}", "ann")


async def once_reachable(call, accept=lambda _: True):
    async def is_accepted():
        with suppress(Retriable):
            return accept(await call())

    await async_wait_until(is_accepted, timeout_s=180)


@pytest.mark.timeout(3_600)
@pytest.mark.parametrize("kills", [2, pytest.param(10, marks=pytest.mark.long)])
async def test_kills_on_an_idle_topic_lose_no_event(apache_cassandra, store, key, kills):
    async def replicated(appended):
        await once_reachable(
            lambda: store.pointer(TopicPartition(key.topic, 0)), lambda row: row and row.offset >= appended.offset
        )

    with Broker(config={"in.memory": True}) as broker:
        async with Journals.open(broker.bootstrap_servers, store=store, replicate=[key.topic]) as journals:
            for count in range(1, 3 * kills + 1):
                await replicated(last := await journals[key].append([count]))
                if count % 3:
                    continue
                apache_cassandra.kill()  # immediately, so that the last append is probably not in the commit log
                await asyncio.to_thread(apache_cassandra.start_again)
                await replicated(last)

                expected = list(range(1, count + 1))
                assert [record.event async for record in journals[key].read()] == expected
                assert await seq_nrs(store, key) == expected


async def test_head_row_is_not_written_after_a_kill_that_may_have_lost_its_events(apache_cassandra, store, key):
    async def crash():
        apache_cassandra.kill()
        await asyncio.to_thread(apache_cassandra.start_again)
        await once_reachable(store.topics)

    writer = store.topic(key.topic).partition(0).key(key.id)
    batches = optimize_actions([ActionScript(key).append(1, 2)])
    after_next_call(store, "carry_out_step", crash)

    with pytest.raises(Retriable, match="may have lost"):
        await writer.apply(batches, now_ms=1)

    assert await store.head(key) is None
    await writer.apply(batches, now_ms=1)
    assert await seq_nrs(store, key) == [1, 2]


async def test_driver_still_reconnects_every_few_seconds_after_days(store):
    pauses_s = store._session._cluster.reconnection_policy.new_schedule()

    assert next(itertools.islice(pauses_s, 100_000, None)) <= 5


async def page_lengths(store, key, sizes):
    """Store events of these sizes, read them, and return the number of rows in each page."""
    events = [Event(number, BinaryPayload(bytes(size))) for number, size in enumerate(sizes, start=1)]
    await apply(store, ActionScript(key).append(events=events))
    lengths, pages = [], store._session.pages

    async def counted(statement):
        async for page in pages(statement):
            lengths.append(len(page))
            yield page

    store._session.pages = counted
    assert await seq_nrs(store, key) == list(range(1, len(sizes) + 1))
    return lengths


async def test_pages_of_large_events_are_limited_in_bytes(store, key):
    first, *later = await page_lengths(store, key, [300_000] * 40)

    assert first == FIRST_PAGE_EVENTS
    assert max(later) == EVENT_PAGE_BYTES // 300_000


async def test_pages_of_tiny_events_grow_to_their_limit_and_shrink_at_a_large_one(store, key):
    lengths = await page_lengths(store, key, [1] * 300 + [1_000_000] + [1] * 40)

    assert lengths[:5] == [16, 64, PAGE_EVENTS_MAX, PAGE_EVENTS_MAX, 2]


async def test_listing_expiry_and_retirement_work_after_100_000_purges(apache_cassandra):
    async with journal_store(f"cassandra://127.0.0.1:{apache_cassandra.port}/purged") as store:
        session, names = store._session, [f"live-{number:02}" for number in range(20)]
        for name in names:
            await apply(store, ActionScript(JournalKey("carts", name)).append(1, expire_after=ExpireAfter.of_ms(1)))
        # Each purge leaves two tombstones. Writing them in bulk saves several minutes.
        delete = await session.prepare("DELETE FROM purged.metajournal WHERE topic = ? AND segment = ? AND id IN ?")
        purged = [str(number) for number in range(400)]
        for bucket in range(500):
            await session.execute(delete.bind(("carts", bucket, purged)))
        with pytest.raises(Retriable) as plain_scan:
            await session.execute_once("SELECT DISTINCT topic, segment FROM purged.metajournal")
        assert isinstance(plain_scan.value.__cause__, ReadFailure)

        assert sorted([name async for name in store.ids("carts")]) == names
        assert sorted([due.key.id async for due in store.due("carts", through=date(2020, 1, 1))]) == names
        await store.drop_topic("carts")
        assert [name async for name in store.ids("carts")] == []
