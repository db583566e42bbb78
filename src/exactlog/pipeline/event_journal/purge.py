"""A Spark job that purges expired event journals, with one task for each key range of the store.

Each task runs the journal's `purge_expired`. A purge names the state in which the journal was found, so an append
that reaches the log first wins. The job deletes nothing itself: it writes purges to the log, and the replicator applies
them. A stopped or killed run can be repeated, because unpurged journals are still due and a second purge has no effect.
"""

from collections import Counter
from collections.abc import AsyncIterator, Callable, Sequence
from datetime import date
from functools import partial
from typing import TYPE_CHECKING, Final

from msgspec import Struct

from exactlog.client.ports import LATEST, Client, ClientSettings
from exactlog.client.wire.partitioner import partition_of_key
from exactlog.core.journal.errors import COPY_HINT, Repartitioned
from exactlog.core.journal.expiry import day_of
from exactlog.core.journal.keys import JournalKey
from exactlog.core.journal.rows import DueJournal, HeadRow
from exactlog.core.model.flags import check_flags
from exactlog.core.model.ids import TopicPartition
from exactlog.journal import Journals, JournalSettings
from exactlog.journal.log.store_binding import checked_topic, describe
from exactlog.journal.maintenance.purge_expired import expired_journals, expiry_cutoff_ms
from exactlog.journal.maintenance.purge_expired import purge_expired as purge_journals
from exactlog.journal.store_ports import JournalStore
from exactlog.node.clock import SystemClock
from exactlog.pipeline.connection import Connection, connection_to
from exactlog.pipeline.event_journal.store_scan import (
    KeyRange,
    key_ranges_for,
    open_key_range,
    reachable_url,
    replicated_topics,
)
from exactlog.pipeline.export.plan import LogReplacedError
from exactlog.pipeline.jobs.runner import Progress, run_in_waves, wait_for

if TYPE_CHECKING:
    from pyspark.sql import SparkSession

CLIENT: Final = ClientSettings()
"""The settings for connections to the log."""
SHOWN_MAX: Final = 100
"""The number of journals that a report lists. The others are only counted."""


class ShownJournal(Struct, frozen=True):
    """An expired event journal in a report."""

    topic: str
    id: str
    expire_on: date
    seq_nr: int


class PurgedTopic(Struct, frozen=True):
    """The number of expired journals in a topic, and of purges written (0 in a dry run)."""

    topic: str
    due: int
    purges: int


class PurgeReport(Struct, frozen=True, kw_only=True):
    """The outcome of a run.

    Attributes:
        through: the UTC day of the time up to which journals counted as expired.
        due: the number of expired journals in the store. An unreplicated append may have renewed some.
        purges: the number of purges written. It is 0 in a dry run.
        shares: the number of key ranges scanned.
        shares_left: the number of key ranges not scanned because of a stop request.
        is_stopped: whether a stop request ended the run early.
        shown: up to `SHOWN_MAX` of the expired journals.
    """

    through: date
    due: int
    purges: int
    shares: int
    shares_left: int
    is_stopped: bool
    is_dry_run: bool
    topics: tuple[PurgedTopic, ...]
    shown: tuple[ShownJournal, ...]


class _Arguments(Struct, frozen=True, kw_only=True):
    """The arguments that all tasks of a run share."""

    store: str
    connection: Connection
    partition_counts: dict[str, int]
    cutoff_ms: int
    is_dry_run: bool


class _TaskResult(Struct, frozen=True):
    topics: tuple[PurgedTopic, ...]
    shown: tuple[ShownJournal, ...]


def purge_expired(
    spark: "SparkSession",
    *,
    store: str,
    bootstrap: str | Connection,
    topics: Sequence[str] = (),
    through: date | None = None,
    dry_run: bool = False,
    share_count: int | None = None,
    progress: Progress = lambda _: None,
    is_stopping: Callable[[], bool] = lambda: False,
) -> PurgeReport:
    """Write a purge for every expired event journal.

    Args:
        spark: a session, such as that of `exactlog.pipeline.session()`.
        store: the store's URL: `postgresql://...`, `cassandra://...`, or `sqlite:///FILE` with a local master.
        bootstrap: the `host:port` of the Kafka-compatible broker that has the journals' topics.
        topics: the topics to scan. The default is all replicated topics.
        through: act as if this UTC day had ended. The default, and the current date, mean now.
        dry_run: report the expired journals, and write nothing.
        share_count: the number of key ranges to scan the store in. The default is four for each core.
        progress: called with one line after each wave of tasks.
        is_stopping: polled between waves.

    Raises:
        StoreUrlError, NotFoundError: the store or a topic does not exist.
        ConfigError: the store is a file, and tasks run on other machines.
        NewerSchemaError: a newer version created the store. Nothing was written.
        Retriable, UnavailableError: the store or the log is unavailable. Earlier purges remain, and the job can be run
            again.
        LogReplacedError, Repartitioned, StoreMismatch: the topic is not the one that was replicated. Nothing of it was
            purged.
        ExactlogError: any other failure, as `explain` reports it.
    """
    check_flags(dry_run=dry_run)
    url = reachable_url(store, master=spark.sparkContext.master)
    cutoff_ms = expiry_cutoff_ms(through, now_ms=SystemClock().now_ms())
    counts = wait_for(_partition_counts(url, bootstrap, topics))
    arguments = _Arguments(
        store=url, connection=connection_to(bootstrap), partition_counts=counts, cutoff_ms=cutoff_ms, is_dry_run=dry_run
    )
    key_ranges = key_ranges_for(spark, share_count)
    done: list[_TaskResult] = []
    for wave_results in run_in_waves(
        spark, key_ranges, partial(_purge_key_range, arguments), _TaskResult, is_stopping=is_stopping
    ):
        done += wave_results
        found = sum(topic.due for result in done for topic in result.topics)
        purged = sum(topic.purges for result in done for topic in result.topics)
        progress(f"key range {len(done)} of {len(key_ranges)}: {found} journals due so far, {purged} purges written")
    return _report(arguments, done, share_count=len(key_ranges))


def _report(arguments: _Arguments, done: Sequence[_TaskResult], *, share_count: int) -> PurgeReport:
    due: Counter[str] = Counter()
    purges: Counter[str] = Counter()
    for topic in (topic for result in done for topic in result.topics):
        due[topic.topic] += topic.due
        purges[topic.topic] += topic.purges
    return PurgeReport(
        through=day_of(arguments.cutoff_ms),
        due=due.total(),
        purges=purges.total(),
        shares=len(done),
        shares_left=share_count - len(done),
        is_stopped=len(done) < share_count,
        is_dry_run=arguments.is_dry_run,
        topics=tuple(PurgedTopic(topic, due[topic], purges[topic]) for topic in sorted(arguments.partition_counts)),
        shown=tuple(journal for result in done for journal in result.shown)[:SHOWN_MAX],
    )


# --- These functions run in the driver --------------------------------------------------------------------------------


async def _partition_counts(url: str, bootstrap: str | Connection, topics: Sequence[str]) -> dict[str, int]:
    """Verify that each topic to scan is the one that was replicated, and return its partition count."""
    async with open_key_range(url) as store, connection_to(bootstrap).client(CLIENT) as client:
        named = await replicated_topics(store, topics)
        return {topic: await require_same_topic(store, client, topic) for topic in named}


async def require_same_topic(store: JournalStore, client: Client, topic: str) -> int:
    """Verify that the store was filled from this topic, and return the topic's partition count.

    Raises:
        NotFoundError: the topic does not exist.
        Repartitioned: it has fewer partitions than were replicated.
        LogReplacedError: it ends before the store's pointer.
        StoreMismatch: the store records another topic id.
    """
    found = await describe(client, topic)
    count = found.partition_count
    pointers = await store.pointers(topic)
    if any(partition >= count for partition in pointers):
        raise Repartitioned(
            f"topic {topic} has {count} partitions, and partition {max(pointers)} of it was replicated",
            hint="The topic was recreated. Replicate it into a new store.",
        )
    partitions = [TopicPartition(topic, partition) for partition in pointers]
    ends = await client.list_offsets(dict.fromkeys(partitions, LATEST)) if partitions else {}
    for topic_partition in partitions:
        end, offset = int(ends[topic_partition].offset or 0), pointers[topic_partition.partition].offset
        if end <= offset:
            raise LogReplacedError(
                f"{topic_partition} ends at offset {end}, and is replicated up to offset {offset}: it is another log",
                hint="The topic was recreated or restored from an older copy. Replicate it into a new store.",
            )
    await checked_topic(client, store, topic)
    return count


# --- These functions run in tasks -------------------------------------------------------------------------------------


def _purge_key_range(arguments: _Arguments, key_range: KeyRange) -> _TaskResult:
    return wait_for(_purge(arguments, key_range))


async def _purge(arguments: _Arguments, key_range: KeyRange) -> _TaskResult:
    topics: list[PurgedTopic] = []
    shown: list[ShownJournal] = []
    async with (
        open_key_range(arguments.store, key_range) as store,
        Journals.open(
            arguments.connection.url,
            store=store,
            settings=JournalSettings(head_cache=False),
            client_settings=arguments.connection.settings(CLIENT),
        ) as journals,
    ):
        for topic, partition_count in arguments.partition_counts.items():
            due = 0
            async for found in _due_journals(
                store, topic, partition_count=partition_count, cutoff_ms=arguments.cutoff_ms
            ):
                due += 1
                if len(shown) < SHOWN_MAX:
                    shown.append(ShownJournal(topic, found.key.id, found.expire_on, found.seq_nr))
            # Purge only after the scan, so that a repartitioned topic fails before anything is written.
            purges = 0
            if due and not arguments.is_dry_run:
                purges = await purge_journals(journals.parts, topics=[topic], cutoff_ms=arguments.cutoff_ms)
            topics.append(PurgedTopic(topic, due, purges))
    return _TaskResult(tuple(topics), tuple(shown))


async def _due_journals(
    store: JournalStore, topic: str, *, partition_count: int, cutoff_ms: int
) -> AsyncIterator[DueJournal]:
    """Yield the expired journals. Raise `Repartitioned` if one's purge would go to another partition."""
    async for found in expired_journals(store, topic, cutoff_ms=cutoff_ms):
        head = await store.head(found.key)
        if head is not None:
            require_its_partition(found.key, head, partition_count=partition_count)
        yield found


def require_its_partition(key: JournalKey, head: HeadRow, *, partition_count: int) -> None:
    """Raise `Repartitioned` if new actions of a journal would go to another partition than its old ones."""
    partition = partition_of_key(key.id.encode(), partition_count=partition_count)
    if head.place.partition != partition:
        raise Repartitioned(
            f"journal {key} is in partition {head.place.partition}, and would be in {partition} of the "
            f"{partition_count} that the topic has now",
            hint=COPY_HINT,
        )
