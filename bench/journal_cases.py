"""The event journal benchmarks: appends, recovery by each read path, replication and consumers."""

import asyncio
import itertools
import random
import statistics
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final

from bench.quantiles import last_quantile
from bench.workloads import MeasurementError
from exactlog.client.adapters import connect
from exactlog.client.ports import LATEST, Client
from exactlog.core.journal.read_plan import ReadPath
from exactlog.core.model.ids import Offset, TopicPartition
from exactlog.journal import NO_STREAM, Appended, Journal, Journals, JournalSettings, ReadBarrier
from exactlog.journal.log.closing import closing
from exactlog.journal.store_ports import JournalStore
from exactlog.journal.stores.store_url import journal_store

EVENT: Final = bytes(100)
BATCH_EVENTS: Final = (1, 10, 100)
ENTITIES: Final = 50
PARTITIONS: Final = 6
EVENTS_IN_APPEND: Final = 10
"""Events per append, in the data that is written for the read and replication cases."""
POLL_RECORDS_MAX: Final = 500
"""The default `max.poll.records` of Kafka's consumer."""
PACE_S: Final = 0.02
POLL_S: Final = 0.002
WAIT_S_MAX: Final = 120.0
QUIET: Final = "quiet"
"""An empty topic."""

AT_ONCE: Final = f"append 1 event, {ENTITIES} entities at once"
LAG: Final = f"from an append to the store, {1 / PACE_S:.0f} appends/s"

Note = Callable[[str, float], None]


@dataclass(frozen=True)
class Sizes:
    """The sizes of the benchmarks."""

    seconds: float = 2.5
    """The duration of each append case."""
    events: int = 10_000
    """The length of the event journal that is recovered."""
    reads: int = 5
    """Recoveries per read path."""
    replicated_events: int = 20_000
    lag_appends: int = 400
    consumers: int = 20


QUICK: Final = Sizes(seconds=0.3, events=200, reads=2, replicated_events=1_000, lag_appends=20, consumers=3)


@dataclass(frozen=True)
class Recovery:
    """A recovery case: where the events are stored, and the read path that is expected."""

    name: str
    path: ReadPath


IN_STORE: Final = Recovery("all in the store", ReadPath.STORE)
IN_HEAD: Final = Recovery("all in the head", ReadPath.LOG)
HALF_AND_HALF: Final = Recovery("half and half", ReadPath.STORE_THEN_LOG)

COLD: Final = "cold head cache"
WARM: Final = "warm head cache"
OTHER_WAYS: Final = {
    "no head cache": JournalSettings(head_cache=False),
    "mark in place of the end offset, cold": JournalSettings(barrier=ReadBarrier.MARK),
}


def append_row(batch: int) -> str:
    """Return the row label prefix for a batch size."""
    return f"append {batch} event{'s' if batch > 1 else ''}, one entity after the other"


def recovery_row(recovery: Recovery, way: str) -> str:
    """Return the row label of a recovery case."""
    return f"recovery, {recovery.name}, {way}, P50, ms"


def note_times(note: Note, what: str, times: list[float]) -> None:
    """Record the rate, P50 and P99 of sequential appends, given their durations in seconds."""
    note(f"{what}, appends/s", len(times) / sum(times))
    note_percentiles(note, what, times)


def note_percentiles(note: Note, what: str, times: list[float]) -> None:
    """Record the P50 and P99 of durations in seconds."""
    note(f"{what}, P50, ms", 1000 * statistics.median(times))
    note(f"{what}, P99, ms", 1000 * last_quantile(times, n=100))


async def measure_journals(url: str, folder: Path, note: Note, sizes: Sizes) -> None:
    """Run all cases on one broker, with SQLite stores in `folder`."""
    async with connect(url) as client:
        for topic, partitions in {"appends": PARTITIONS, "one": 1, "many": PARTITIONS, "lag": 1, QUIET: 1}.items():
            _ = await client.create_topic(topic, partition_count=partitions, replication_factor=1)
        await measure_appends(url, note, sizes)
        await measure_recovery(url, client, folder, note, sizes)
        await measure_replication(url, client, folder, note, sizes)
        await measure_consumer(url, client, note, sizes)


# --- appending --------------------------------------------------------------------------------------------------------


class Entities:
    """The event journals of a topic. Each append expects the journal's previous sequence number."""

    def __init__(self, journals: Journals, topic: str) -> None:
        self._journals = journals
        self._topic = topic
        self._last: dict[int, int] = {}

    async def append(self, entity: int, count: int) -> Appended:
        """Append `count` events, and return when they are durable and accepted."""
        journal = self._journals[self._topic, f"entity-{entity}"]
        last = self._last.get(entity)
        appended = await journal.append([EVENT] * count, NO_STREAM if last is None else last)
        self._last[entity] = appended.seq_nr
        return appended

    async def fill(self, *, events: int, of: int) -> None:
        """Append `events` events in total, spread over `of` concurrent entities."""
        appends = iter(range(events // EVENTS_IN_APPEND))

        async def write(entity: int) -> None:
            for _ in appends:
                _ = await self.append(entity, EVENTS_IN_APPEND)

        _ = await asyncio.gather(*(write(entity) for entity in range(of)))


async def measure_appends(url: str, note: Note, sizes: Sizes) -> None:
    """Measure sequential appends of each batch size, then concurrent appends, without replication."""
    async with Journals.open(url) as journals:
        entities = Entities(journals, "appends")
        appends = [partial(entities.append, entity, 1) for entity in range(ENTITIES)]
        await append_concurrently(appends, seconds=sizes.seconds, times=[])  # warm up, which a JVM needs
        for batch in BATCH_EVENTS:
            times: list[float] = []
            end = time.monotonic() + sizes.seconds
            for entity in itertools.cycle(range(ENTITIES)):
                began = time.monotonic()
                if began >= end:
                    break
                _ = await entities.append(entity, batch)
                times.append(time.monotonic() - began)
            note_times(note, append_row(batch), times)
        times = []
        began = time.monotonic()
        await append_concurrently(appends, seconds=sizes.seconds, times=times)
        note(f"{AT_ONCE}, appends/s", len(times) / (time.monotonic() - began))
        note_percentiles(note, AT_ONCE, times)


async def append_concurrently(
    appends: Sequence[Callable[[], Awaitable[Appended]]], *, seconds: float, times: list[float]
) -> None:
    """Repeat all appends concurrently, and add each duration in seconds to `times`."""
    end = time.monotonic() + seconds

    async def repeat(append: Callable[[], Awaitable[Appended]]) -> None:
        while (began := time.monotonic()) < end:
            _ = await append()
            times.append(time.monotonic() - began)

    _ = await asyncio.gather(*map(repeat, appends))


# --- recovery ---------------------------------------------------------------------------------------------------------


async def measure_recovery(url: str, client: Client, folder: Path, note: Note, sizes: Sizes) -> None:
    """Read one event journal with none, half and all of its events in the store."""
    reads = Reads(url, note, sizes)
    store, empty = f"sqlite:///{folder}/one.sqlite", f"sqlite:///{folder}/empty.sqlite"
    async with Journals.open(url, settings=JournalSettings(head_cache=False)) as writing:
        entities = Entities(writing, "one")
        await entities.fill(events=sizes.events // 2, of=1)
        await replicate(url, client, store, "one")
        await entities.fill(events=sizes.events // 2, of=1)
    await reads.measure(empty, IN_HEAD)
    await reads.measure(store, HALF_AND_HALF)
    await replicate(url, client, store, "one")
    await reads.measure(store, IN_STORE)


class Reads:
    """Times reads of one long event journal."""

    def __init__(self, url: str, note: Note, sizes: Sizes) -> None:
        self._url = url
        self._note = note
        self._sizes = sizes

    async def measure(self, store: str, recovery: Recovery) -> None:
        """Time a first read, a second read, and first reads with other settings."""
        cold, warm = [], []
        for _ in range(self._sizes.reads):
            async with self._connected(store, JournalSettings()) as journals:
                cold.append(await self._seconds(journals, recovery))
                warm.append(await self._seconds(journals, recovery))
        self._note(recovery_row(recovery, COLD), 1000 * statistics.median(cold))
        self._note(recovery_row(recovery, WARM), 1000 * statistics.median(warm))
        for way, settings in OTHER_WAYS.items():
            times = []
            for _ in range(self._sizes.reads):
                async with self._connected(store, settings) as journals:
                    times.append(await self._seconds(journals, recovery))
            self._note(recovery_row(recovery, way), 1000 * statistics.median(times))

    @asynccontextmanager
    async def _connected(self, store: str, settings: JournalSettings) -> AsyncIterator[Journals]:
        """Yield a `Journals` with open connections and no cached state for the measured topic."""
        async with Journals.open(self._url, store=store, settings=settings) as journals:
            _ = await journals[QUIET, "nobody"].pointer()
            yield journals

    async def _seconds(self, journals: Journals, recovery: Recovery) -> float:
        """Return the duration of one full read.

        Raises:
            MeasurementError: events were missing, or the read took an unexpected path.
        """
        taken = journals.metrics.reads[recovery.path]
        before = taken.value
        began = time.monotonic()
        found = await count_events(journals["one", "entity-0"])
        seconds = time.monotonic() - began
        if found != self._sizes.events or taken.value != before + 1:
            metrics = journals.metrics.snapshot()
            raise MeasurementError(f"{recovery.name}: read {found} events, expected {self._sizes.events}: {metrics}")
        return seconds


async def count_events(journal: Journal) -> int:
    """Decode and count all events."""
    count = 0
    async for _ in journal.read():
        count += 1
    return count


# --- replicating ------------------------------------------------------------------------------------------------------


async def measure_replication(url: str, client: Client, folder: Path, note: Note, sizes: Sizes) -> None:
    """Measure the replication rate of a backlog to SQLite, and the lag under a steady writer."""
    async with Journals.open(url, settings=JournalSettings(head_cache=False)) as writing:
        await Entities(writing, "many").fill(events=sizes.replicated_events, of=ENTITIES)
    began = time.monotonic()
    await replicate(url, client, f"sqlite:///{folder}/many.sqlite", "many")
    note("replication into SQLite, events/s", sizes.replicated_events / (time.monotonic() - began))
    async with (
        journal_store(f"sqlite:///{folder}/lag.sqlite") as store,
        Journals.open(url, store=store, replicate=("lag",)) as journals,
    ):
        lags = await time_lag(Entities(journals, "lag"), client, store, sizes)
    note(f"{LAG}, P50, ms", 1000 * statistics.median(lags))
    note(f"{LAG}, P95, ms", 1000 * last_quantile(lags, n=20))


async def time_lag(entities: Entities, client: Client, store: JournalStore, sizes: Sizes) -> list[float]:
    """Return the seconds from the start of each sequential append until it is visible in the store."""
    for entity in range(ENTITIES):
        _ = await entities.append(entity, 1)
    await until_replicated(client, store, "lag")
    waiting: dict[int, float] = {}
    lags: list[float] = []

    async def poll_store() -> None:
        give_up_at = time.monotonic() + WAIT_S_MAX
        while len(lags) < sizes.lag_appends:
            pointer = await store.pointer(TopicPartition("lag", 0))
            now = time.monotonic()
            if now > give_up_at:
                raise MeasurementError(f"{len(lags)} of {sizes.lag_appends} appends were replicated")
            seen = [offset for offset in waiting if pointer is not None and offset <= pointer.offset]
            lags.extend(now - waiting.pop(offset) for offset in seen)
            await asyncio.sleep(POLL_S)

    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(poll_store())
        for number in range(sizes.lag_appends):
            began = time.monotonic()
            appended = await entities.append(number % ENTITIES, 1)
            waiting[appended.offset] = began
            await asyncio.sleep(max(0.0, began + PACE_S - time.monotonic()))
    return lags


async def replicate(url: str, client: Client, store: str, topic: str) -> None:
    """Run a replicator until the store has the whole topic."""
    async with journal_store(store) as opened, Journals.open(url, store=opened, replicate=(topic,)):
        await until_replicated(client, opened, topic)


async def until_replicated(client: Client, store: JournalStore, topic: str) -> None:
    """Wait until the store reaches the topic's current end offsets.

    Raises:
        MeasurementError: the wait timed out.
    """
    count = await client.partition_count(topic)
    ends = await client.list_offsets({TopicPartition(topic, partition): LATEST for partition in range(count)})
    last = {topic_partition.partition: listed.offset - 1 for topic_partition, listed in ends.items() if listed.offset}
    give_up_at = time.monotonic() + WAIT_S_MAX
    while True:
        pointers = await store.pointers(topic)
        if all(partition in pointers and pointers[partition].offset >= offset for partition, offset in last.items()):
            return
        if time.monotonic() > give_up_at:
            raise MeasurementError(f"{topic} is replicated to {pointers} instead of {last} after {WAIT_S_MAX:.0f} s")
        await asyncio.sleep(POLL_S)


# --- consumers --------------------------------------------------------------------------------------------------------


async def measure_consumer(url: str, client: Client, note: Note, sizes: Sizes) -> None:
    """Measure the three parts of a log read: creating a consumer, seeking and polling."""
    topic_partition = TopicPartition("one", 0)
    end = int((await client.list_offsets({topic_partition: LATEST}))[topic_partition].offset or 0)
    count = min(POLL_RECORDS_MAX, end // 2)
    chance = random.Random(1)
    inits, seeks, polls = [], [], []
    for _ in range(sizes.consumers):
        began = time.monotonic()
        async with connect(url) as new:
            _ = await new.list_offsets({topic_partition: LATEST})
            inits.append(time.monotonic() - began)
        seeks.append(await time_records(client, topic_partition, chance.randrange(end), count=1))
        polls.append(await time_records(client, topic_partition, chance.randrange(end - count), count=count))
    note("consumer init: connected, the end offset known, P50, ms", 1000 * statistics.median(inits))
    note("consumer seek: to an offset, its record there, P50, ms", 1000 * statistics.median(seeks))
    note(f"consumer poll: up to {POLL_RECORDS_MAX} records there, P50, ms", 1000 * statistics.median(polls))


async def time_records(client: Client, topic_partition: TopicPartition, offset: int, *, count: int) -> float:
    """Return the seconds taken to read `count` records from an offset."""
    began = time.monotonic()
    ends = {topic_partition: Offset(offset + count)}
    async with closing(client.consume({topic_partition: Offset(offset)}, ends=ends)) as records:
        async for _ in records:
            pass
    return time.monotonic() - began
