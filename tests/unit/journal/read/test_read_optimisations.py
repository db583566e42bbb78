"""Each read optimization shows in its metric and in the work that is avoided."""

import asyncio
from contextlib import AsyncExitStack
from contextvars import ContextVar

import pytest

from exactlog.core.journal.errors import Retriable
from exactlog.core.model.ids import TopicPartition
from exactlog.journal import Journals, JournalSettings, ReadBarrier
from exactlog.journal.metrics import Spared
from exactlog.journal.stores.memory_store import MemoryJournalStore
from tests.support.waiting import async_wait_until
from tests.unit.journal.replicating import pointer_at, replicating

UNCACHED = JournalSettings(head_cache=False)
MARKING = JournalSettings(head_cache=False, barrier=ReadBarrier.MARK)


@pytest.fixture
async def uncached(request, log_url, store):
    async with Journals.open(log_url, store=store, settings=getattr(request, "param", UNCACHED)) as journals:
        yield journals


async def numbers(journal):
    return [record.seq_nr async for record in journal.read()]


class Counts:
    """The change in each read metric since this object was created."""

    def __init__(self, journals):
        self._metrics = journals.metrics
        self._before = self._now()

    def _now(self):
        metrics = self._metrics
        counted = {spared: counter.value for spared, counter in metrics.spared.items()}
        return {
            **counted,
            "scans": metrics.scans.value,
            "log_reads": metrics.log_reads.value,
            "decoded": metrics.decoded.value,
        }

    def __getitem__(self, what):
        return self._now()[what] - self._before[what]


class WaitingStore(MemoryJournalStore):
    """Blocks pointer reads until the pointer reaches `wanted`, but only in the context that has set it.

    A replicator also checks its pointer. If it waited too, the pointer would never move.
    """

    wanted = ContextVar("wanted", default=-1)

    async def pointer(self, topic_partition):
        while True:
            pointer = await super().pointer(topic_partition)
            if self.wanted.get() < 0 or (pointer is not None and pointer.offset >= self.wanted.get()):
                return pointer
            await asyncio.sleep(0.01)


async def test_replicated_mark_avoids_log_read(log_url, topic):
    store = WaitingStore()
    async with Journals.open(log_url, store=store, settings=MARKING) as journals:
        journal = journals[topic, "e"]
        told = await journal.append(["a", "b"])
        async with replicating(log_url, store, topic):
            await pointer_at(store, topic, told.offset)
            counts = Counts(journals)
            store.wanted.set(told.offset + 1)  # the read's mark
            assert await numbers(journal) == [1, 2]
    assert (counts[Spared.LOG], counts["scans"], counts["log_reads"]) == (1, 0, 0)


async def test_replicated_end_offset_avoids_log_read_and_writes_nothing(log_url, store, topic):
    async with Journals.open(log_url, store=store, settings=UNCACHED) as journals:
        journal = journals[topic, "e"]
        told = await journal.append(["a", "b"])
        async with replicating(log_url, store, topic):
            await pointer_at(store, topic, told.offset)
        counts = Counts(journals)
        assert await numbers(journal) == [1, 2]
        assert await journal.pointer() == 2
        assert (counts[Spared.LOG], counts["scans"], counts["log_reads"]) == (2, 0, 0)
        assert (await journal.append(["c"])).offset == told.offset + 1


@pytest.mark.parametrize("uncached", [MARKING], ids=["marks"], indirect=True)
async def test_store_is_read_while_mark_is_in_flight(uncached, topic, store, monkeypatch):
    journal = uncached[topic, "e"]
    await journal.append(["a"])
    is_asked = asyncio.Event()
    head, write = store.head, uncached.parts.log.write

    async def asked(key):
        is_asked.set()
        return await head(key)

    async def slow_write(_log, *arguments, **options):
        await asyncio.wait_for(is_asked.wait(), 10)  # times out if the read awaits the mark first
        await asyncio.sleep(0)
        return await write(*arguments, **options)

    monkeypatch.setattr(store, "head", asked)
    monkeypatch.setattr(type(uncached.parts.log), "write", slow_write)
    counts = Counts(uncached)

    assert await numbers(journal) == [1]
    assert counts[Spared.WAIT_FOR_MARK] == 1


async def test_buffered_scan_is_not_fetched_again(uncached, topic):
    journal = uncached[topic, "e"]
    await journal.append(["a"])
    await journal.append(["b"])
    counts = Counts(uncached)

    assert await numbers(journal) == [1, 2]
    assert (counts[Spared.SECOND_READ], counts["scans"], counts["log_reads"]) == (1, 1, 0)


@pytest.mark.parametrize("limit", [{"buffer_actions_max": 2}, {"buffer_bytes_max": 100}])
async def test_scan_over_buffer_limit_is_fetched_again(log_url, store, topic, limit):
    settings = JournalSettings(head_cache=False, **limit)
    async with Journals.open(log_url, store=store, settings=settings) as journals:
        journal = journals[topic, "e"]
        for n in range(4):
            await journal.append(["x" * 40 + str(n)])
        counts = Counts(journals)
        assert await numbers(journal) == [1, 2, 3, 4]
        assert (counts[Spared.SECOND_READ], counts["scans"], counts["log_reads"]) == (0, 1, 1)


class CatchingUpStore(MemoryJournalStore):
    """Runs `catch_up` once, during the next read of rows."""

    catch_up = None

    async def rows(self, key, head, seq_range):
        async for row in super().rows(key, head, seq_range):
            yield row
            if self.catch_up is not None:
                catch_up, self.catch_up = self.catch_up, None
                await catch_up()


async def test_store_that_catches_up_avoids_second_consumer(log_url, topic):
    store = CatchingUpStore()
    settings = JournalSettings(head_cache=False, buffer_actions_max=1)
    async with Journals.open(log_url, store=store, settings=settings) as journals:
        journal = journals[topic, "e"]
        told = await journal.append(["1", "2"])
        async with replicating(log_url, store, topic):
            await pointer_at(store, topic, told.offset)
        for n in range(3, 7):
            told = await journal.append([str(n)])

        async def catch_up():
            async with replicating(log_url, store, topic):
                await pointer_at(store, topic, told.offset)

        store.catch_up = catch_up
        counts = Counts(journals)
        assert await numbers(journal) == [1, 2, 3, 4, 5, 6]
        assert (counts[Spared.SECOND_CONSUMER], counts["log_reads"]) == (1, 0)


async def test_head_cache_avoids_scan(journals, topic):
    journal = journals[topic, "e"]
    await journal.append(["a"])
    await journal.append(["b"])
    await journal.delete(1)
    counts = Counts(journals)

    assert await journal.pointer() == 2
    assert await numbers(journal) == [2]
    assert (counts[Spared.SCAN], counts["scans"]) == (2, 0)
    assert journals.metrics.snapshot()['exactlog_journal_cache_answers_total{answer="found"}'] >= 2


async def test_head_cache_evicts_replicated_journals(log_url, store, topic):
    async with Journals.open(log_url, store=store, settings=JournalSettings(pointer_ms=20)) as journals:
        for n in range(5):
            told = await journals[topic, f"e{n}"].append(["a"])
        assert await numbers(journals[topic, "e4"]) == [1]  # waits for the cache to catch up
        follower = journals.parts.views._cache._followers[TopicPartition(topic, 0)]
        assert follower.cache.steps == 5
        async with replicating(log_url, store, topic):
            await pointer_at(store, topic, told.offset)
        await async_wait_until(lambda: not follower.cache.steps)
        assert await numbers(journals[topic, "e0"]) == [1]


async def test_cache_miss_falls_back_to_scan(log_url, store, topic):
    settings = JournalSettings(cache_steps_max=2)
    async with Journals.open(log_url, store=store, settings=settings) as journals:
        for n in range(6):
            await journals[topic, f"e{n}"].append(["a"])
        counts = Counts(journals)
        assert await numbers(journals[topic, "e0"]) == [1]
        assert counts["scans"] == 1
        assert journals.metrics.snapshot()['exactlog_journal_cache_answers_total{answer="limited"}'] >= 1


async def test_only_one_partition_is_read(broker, log_url, store):
    topic = "four-partitions"
    broker.create_topic(topic, partitions=4)
    async with Journals.open(log_url, store=store, settings=UNCACHED) as journals:
        places = {(await journals[topic, f"e{n}"].append([n])).partition for n in range(12)}
        assert places == {0, 1, 2, 3}
        counts = Counts(journals)
        assert await numbers(journals[topic, "e3"]) == [1]
        assert counts[Spared.PARTITIONS] == 3
        assert counts[Spared.DECODING] + counts["decoded"] < 24


async def test_records_of_other_journals_are_not_decoded(uncached, topic):
    for n in range(10):
        await uncached[topic, f"other-{n}"].append(["x"])
    await uncached[topic, "e"].append(["a"])
    counts = Counts(uncached)

    assert await numbers(uncached[topic, "e"]) == [1]
    assert counts["decoded"] == 1
    assert counts[Spared.DECODING] == 10


@pytest.mark.slow
@pytest.mark.parametrize("is_replicated", [False, True])
async def test_concurrent_appends_do_not_fetch_each_other(log_url, store, topic, is_replicated):
    """Each append checks the cache or the store for other writes to its journal, instead of scanning the log."""
    count = 120
    async with AsyncExitStack() as stack:
        journals = await stack.enter_async_context(Journals.open(log_url, store=store))
        if is_replicated:
            await stack.enter_async_context(replicating(log_url, store, topic))
        counts = Counts(journals)
        for seq_nr in (1, 2):
            told = await asyncio.gather(*(journals[topic, f"e{n}"].append([seq_nr]) for n in range(count)))
            assert {one.seq_nr for one in told} == {seq_nr}
        assert counts[Spared.DECODING] < count * count / 2  # full scans would skip four times as many
        for n in range(count):
            assert await numbers(journals[topic, f"e{n}"]) == [1, 2]


async def test_idle_partition_is_no_longer_followed(log_url, store, topic):
    settings = JournalSettings(cache_idle_ms=1, pointer_ms=10)
    async with Journals.open(log_url, store=store, settings=settings) as journals:
        await journals[topic, "e"].append(["a"])
        assert await numbers(journals[topic, "e"]) == [1]
        followers = journals.parts.views._cache._followers
        first = followers[TopicPartition(topic, 0)]
        await async_wait_until(lambda: first.is_stopped)
        assert await numbers(journals[topic, "e"]) == [1]
        assert followers[TopicPartition(topic, 0)] is not first


class PointerlessStore(MemoryJournalStore):
    """Fails the head cache's pointer reads."""

    is_asked_by_cache = False

    async def pointer(self, topic_partition):
        if asyncio.current_task().get_name().startswith("exactlog head"):
            self.is_asked_by_cache = True
            raise Retriable("not now")
        return await super().pointer(topic_partition)


async def test_failing_cache_does_not_fail_reads(log_url, topic):
    store = PointerlessStore()
    async with Journals.open(log_url, store=store) as journals:
        await journals[topic, "e"].append(["a"])
        counts = Counts(journals)
        assert await numbers(journals[topic, "e"]) == [1]
        assert (store.is_asked_by_cache, counts["scans"]) == (True, 1)
