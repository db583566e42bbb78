"""A Spark job that verifies an event journal store against its log.

A task replicates one partition into a temporary SQLite file, up to the store's pointer, with the replicator's own code.
It then compares the set of journals, their head rows and their events. A journal that the store's replicator has
changed since is recognized by the offset in its head row and is not compared. Neither is a journal whose start
retention has deleted. A task needs as much disk space as the store uses for the partition.
"""

import tempfile
from collections import Counter
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from enum import StrEnum
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

from msgspec import Struct
from msgspec.structs import replace

from exactlog.client.ports import Client
from exactlog.client.wire.partitioner import partition_of_key
from exactlog.core.journal.errors import ForkedJournalError
from exactlog.core.journal.events import EventRow
from exactlog.core.journal.keys import JournalKey, record_id_of
from exactlog.core.journal.rows import HeadRow
from exactlog.core.model.errors import DecodeError
from exactlog.core.model.ids import TopicPartition
from exactlog.journal.log.action_log import ActionLog
from exactlog.journal.metrics import JournalMetrics
from exactlog.journal.replication.partition_replicator import PartitionReplicator
from exactlog.journal.replication.replication_metrics import ReplicationMetrics
from exactlog.journal.settings import JournalSettings
from exactlog.journal.store_ports import JournalStore
from exactlog.journal.stores.sqlite_store import SqliteJournalStore
from exactlog.node.clock import SystemClock
from exactlog.pipeline.connection import Connection, connection_to
from exactlog.pipeline.event_journal.purge import CLIENT, require_same_topic
from exactlog.pipeline.event_journal.store_scan import EVERY_EVENT, open_key_range, reachable_url, replicated_topics
from exactlog.pipeline.jobs.runner import Progress, run_in_waves, wait_for

if TYPE_CHECKING:
    from pyspark.sql import SparkSession

FINDINGS_MAX: Final = 1_000
"""The number of findings listed for one partition. The others are only counted."""


class StoreFault(StrEnum):
    """The kinds of findings."""

    MISSING = "journal-missing"
    UNEXPECTED = "journal-unexpected"
    HEAD_DIFFERS = "head-differs"
    EVENT_MISSING = "event-missing"
    EVENT_UNEXPECTED = "event-unexpected"
    EVENT_DIFFERS = "event-differs"
    FORKED = "journal-forked"
    UNREADABLE = "event-unreadable"
    SKIPPED = "record-skipped"


class StoreFinding(Struct, frozen=True):
    """One finding.

    Attributes:
        kind: the kind. `SKIPPED` is not corruption: an operator had the replicator skip a record.
        id: the journal's id, or None if the record's key is unreadable.
        seq_nr: the event's sequence number, or None for the journal as a whole.
        message: what was found, and what was expected.
    """

    kind: StoreFault
    topic: str
    partition: int
    id: str | None
    seq_nr: int | None
    message: str

    @property
    def is_damage(self) -> bool:
        """Return whether the finding means that the store differs from the log."""
        return self.kind is not StoreFault.SKIPPED


class VerifiedPartition(Struct, frozen=True, kw_only=True):
    """The result for one partition.

    Attributes:
        from_offset: the log start. If it is above 0, journals may have started before it.
        pointer: the last offset compared.
        journals, events: the numbers that the log produces up to that offset.
        equal: the number of journals that match.
        moved_on: the number of journals not compared because the replicator has changed them since.
        unjudged: the number of journals not compared because they started before the log start.
        damage: the number of findings of corruption.
    """

    topic: str
    partition: int
    from_offset: int
    pointer: int
    journals: int
    events: int
    equal: int
    moved_on: int
    unjudged: int
    damage: int
    findings: tuple[StoreFinding, ...]


class StoreReport(Struct, frozen=True, kw_only=True):
    """The result for a store. The counts are totals of those in `VerifiedPartition`.

    Attributes:
        partitions_left: the number of partitions not compared because of a stop request.
        is_stopped: whether a stop request ended the run early.
    """

    journals: int
    events: int
    equal: int
    moved_on: int
    unjudged: int
    damage: int
    partitions_left: int
    is_stopped: bool
    partitions: tuple[VerifiedPartition, ...]


def verify_store(
    spark: "SparkSession",
    *,
    store: str,
    bootstrap: str | Connection,
    topics: Sequence[str] = (),
    progress: Progress = lambda _: None,
    is_stopping: Callable[[], bool] = lambda: False,
) -> StoreReport:
    """Compare an event journal store with the log that it was replicated from.

    Args:
        spark: a session, such as that of `exactlog.pipeline.session()`.
        store: the store's URL: `postgresql://...`, `cassandra://...`, or `sqlite:///FILE` with a local master.
        bootstrap: the `host:port` of the Kafka-compatible broker that has the journals' topics.
        topics: the topics to compare. The default is all replicated topics.
        progress: called with one line after each wave of tasks.
        is_stopping: polled between waves. The report then covers the partitions compared so far.

    Raises:
        StoreUrlError, NotFoundError: the store or a topic does not exist.
        ConfigError: the store is a file, and tasks run on other machines.
        NewerSchemaError: a newer version created the store.
        Retriable: the store or the log is temporarily unavailable.
        LogReplacedError, Repartitioned, StoreMismatch: the topic is not the one that was replicated.
        ExactlogError: any other failure, as `explain` reports it.
    """
    url = reachable_url(store, master=spark.sparkContext.master)
    partitions = wait_for(_replicated(url, bootstrap, topics))
    work = partial(_compare_partition, store=url, bootstrap=bootstrap)
    done: list[VerifiedPartition] = []
    for wave_results in run_in_waves(spark, partitions, work, VerifiedPartition, is_stopping=is_stopping):
        done += wave_results
        total = _total(done)
        progress(
            f"partition {len(done)} of {len(partitions)}: {total['journals']} journals so far, {total['equal']} of "
            f"them equal, findings of corruption: {total['damage']}"
        )
    left = len(partitions) - len(done)
    return StoreReport(**_total(done), partitions_left=left, is_stopped=left > 0, partitions=tuple(done))


def _total(partitions: Sequence[VerifiedPartition]) -> Counter[str]:
    names = ("journals", "events", "equal", "moved_on", "unjudged", "damage")
    return Counter({name: sum(getattr(each, name) for each in partitions) for name in names})


async def _replicated(url: str, bootstrap: str | Connection, topics: Sequence[str]) -> list[tuple[str, int]]:
    """List the partitions that have a pointer."""
    found = []
    async with open_key_range(url) as store, connection_to(bootstrap).client(CLIENT) as client:
        for topic in await replicated_topics(store, topics):
            await require_same_topic(store, client, topic)
            found += [(topic, partition) for partition in sorted(await store.pointers(topic))]
    return found


# --- These functions run in tasks -------------------------------------------------------------------------------------


def _compare_partition(
    topic_partition: tuple[str, int], *, store: str, bootstrap: str | Connection
) -> VerifiedPartition:
    return wait_for(_compare(TopicPartition(*topic_partition), store, bootstrap))


async def _compare(topic_partition: TopicPartition, store: str, bootstrap: str | Connection) -> VerifiedPartition:
    with tempfile.TemporaryDirectory(prefix="exactlog-verify-") as folder:
        async with (
            open_key_range(store) as stored,
            SqliteJournalStore(Path(folder) / "made.db") as rebuilt,
            connection_to(bootstrap).client(CLIENT) as client,
        ):
            pointer = await stored.pointer(topic_partition)
            end = 0 if pointer is None else pointer.offset + 1
            comparison = Comparison(topic_partition, stored, rebuilt, end=end)
            await comparison.rebuild_from_log(client)
            return await comparison.run(await client.partition_count(topic_partition.topic, may_create=False))


class Comparison:
    """Compares one partition of a store with a store rebuilt from the log."""

    def __init__(
        self, topic_partition: TopicPartition, stored: JournalStore, rebuilt: JournalStore, *, end: int
    ) -> None:
        self._topic_partition = topic_partition
        self._stored = stored
        self._rebuilt = rebuilt
        self._end = end
        self._start = 0
        self._findings: list[StoreFinding] = []
        self._counts: Counter[str] = Counter()

    async def rebuild_from_log(self, client: Client) -> None:
        """Rebuild the partition up to the pointer. An operator must have skipped any bad record before it."""
        clock = SystemClock()
        log = ActionLog(client, clock, no_progress_ms=JournalSettings().no_progress_ms, metrics=JournalMetrics())
        self._start = await log.start(self._topic_partition)
        journal = self._rebuilt.topic(self._topic_partition.topic).partition(self._topic_partition.partition)
        if self._start > 0:  # Start at the log start. Without a pointer, the replicator would report lost records.
            await journal.create_pointer(self._start - 1, now_ms=clock.now_ms())
        replicator = PartitionReplicator(self._topic_partition, journal, log, clock, ReplicationMetrics())
        await replicator.catch_up(self._end)
        while quarantined := replicator.quarantine.records:
            first = quarantined[0]
            self._add_finding(
                StoreFault.SKIPPED, first.key_id, None, f"offset {first.offset} was skipped: {first.reason}"
            )
            await replicator.skip(first.offset)

    async def run(self, partition_count: int) -> VerifiedPartition:
        """Compare every journal that exists in either store."""
        async for key in self._rebuilt_keys():
            await self._compare_journal(key)
        unproduced: dict[str, HeadRow] = {}
        async for key_id in self._stored.ids(self._topic_partition.topic):
            key = JournalKey(self._topic_partition.topic, key_id)
            is_here = (
                partition_of_key(key_id.encode(), partition_count=partition_count) == self._topic_partition.partition
            )
            if is_here and await self._rebuilt.head(key) is None and (head := await self._unproduced_head(key)):
                unproduced[key_id] = head
        self._report_unexpected(unproduced)
        counts = {name: self._counts[name] for name in ("journals", "events", "equal", "moved_on", "unjudged")}
        return VerifiedPartition(
            topic=self._topic_partition.topic,
            partition=self._topic_partition.partition,
            from_offset=self._start,
            pointer=self._end - 1,
            damage=self._counts["damage"],
            findings=tuple(self._findings),
            **counts,
        )

    async def _rebuilt_keys(self) -> AsyncIterator[JournalKey]:
        async for key_id in self._rebuilt.ids(self._topic_partition.topic):
            yield JournalKey(self._topic_partition.topic, key_id)

    async def _compare_journal(self, key: JournalKey) -> None:
        rebuilt, stored = await self._rebuilt.head(key), await self._stored.head(key)
        assert rebuilt is not None, "its id was listed"
        self._counts["journals"] += 1
        if self._has_moved_on(stored):
            self._counts["moved_on"] += 1
            return
        if stored is None:
            if await self._is_purged_since(key):
                self._counts["moved_on"] += 1
            else:
                self._add_finding(StoreFault.MISSING, key.id, None, f"the log has its events up to {rebuilt.seq_nr}")
            return
        if rebuilt.record_id != stored.record_id and self._start > 0:
            self._counts["unjudged"] += 1
            return
        before = self._counts["damage"]
        difference = _difference(stored, rebuilt)
        if difference:
            self._add_finding(StoreFault.HEAD_DIFFERS, key.id, None, difference)
        try:
            await self._compare_events(key, stored, rebuilt)
        except ForkedJournalError as error:
            self._add_finding(StoreFault.FORKED, key.id, None, str(error))
        except DecodeError as error:
            self._add_finding(StoreFault.UNREADABLE, key.id, None, str(error))
        if self._counts["damage"] == before:
            self._counts["equal"] += 1
        elif self._has_moved_on(await self._stored.head(key)):  # It changed during the comparison.
            self._retract_findings(key, before)

    async def _compare_events(self, key: JournalKey, stored: HeadRow, rebuilt: HeadRow) -> None:
        theirs, ours = self._stored.rows(key, stored, EVERY_EVENT), self._rebuilt.rows(key, rebuilt, EVERY_EVENT)
        row, wanted = await anext(theirs, None), await anext(ours, None)
        while row is not None or wanted is not None:
            if wanted is None or (row is not None and row.seq_nr < wanted.seq_nr):
                assert row is not None, "the loop condition ensures one of the two"
                self._add_finding(
                    StoreFault.EVENT_UNEXPECTED, key.id, row.seq_nr, f"it is from {_shown(row)}, not in the log"
                )
                row = await anext(theirs, None)
                continue
            self._counts["events"] += 1
            if row is None or wanted.seq_nr < row.seq_nr:
                self._add_finding(
                    StoreFault.EVENT_MISSING, key.id, wanted.seq_nr, f"it is at {_shown(wanted)} of the log"
                )
            else:
                if row != wanted:
                    names = [name for name in row.__struct_fields__ if getattr(row, name) != getattr(wanted, name)]
                    message = f"the event differs from the log at {_shown(wanted)} in {', '.join(names)}"
                    self._add_finding(StoreFault.EVENT_DIFFERS, key.id, row.seq_nr, message)
                row = await anext(theirs, None)
            wanted = await anext(ours, None)

    async def _unproduced_head(self, key: JournalKey) -> HeadRow | None:
        """Return the stored head of a journal that the log does not produce, unless its offset explains that."""
        stored = await self._stored.head(key)
        if stored is None:
            return None  # It was purged after it was listed.
        if self._has_moved_on(stored):
            self._counts["moved_on"] += 1
        elif stored.offset < self._start:
            self._counts["unjudged"] += 1
        else:
            return stored
        return None

    def _report_unexpected(self, heads: Mapping[str, HeadRow]) -> None:
        """Report the journals that began in the remaining log, which their record ids show.

        The rebuilt store lacks the start of any other journal, so it rejects that journal's conditional actions.
        """
        earlier = {head.record_id for head in heads.values()} if self._start > 0 else set()
        for offset in range(self._start, self._end) if earlier else ():
            earlier.discard(record_id_of(self._topic_partition, offset))
        for key_id, head in heads.items():
            if head.record_id in earlier:
                self._counts["unjudged"] += 1
            else:
                message = f"the store has its events up to {head.seq_nr}, but the log produces no such journal"
                self._add_finding(StoreFault.UNEXPECTED, key_id, None, message)

    def _has_moved_on(self, stored: HeadRow | None) -> bool:
        return stored is not None and stored.offset >= self._end

    async def _is_purged_since(self, key: JournalKey) -> bool:
        """Return whether the store has advanced, so that a missing journal may have been purged since."""
        pointer = await self._stored.pointer(self._topic_partition)
        return pointer is not None and pointer.offset >= self._end and await self._stored.head(key) is None

    def _retract_findings(self, key: JournalKey, damage_before: int) -> None:
        self._counts["damage"] = damage_before
        self._findings = [finding for finding in self._findings if finding.id != key.id or not finding.is_damage]
        self._counts["moved_on"] += 1

    def _add_finding(self, kind: StoreFault, key_id: str | None, seq_nr: int | None, message: str) -> None:
        finding = StoreFinding(
            kind, self._topic_partition.topic, self._topic_partition.partition, key_id, seq_nr, message
        )
        self._counts["damage"] += finding.is_damage
        if len(self._findings) < FINDINGS_MAX:
            self._findings.append(finding)


def _difference(stored: HeadRow, rebuilt: HeadRow) -> str:
    """Describe how two head rows differ. Times and the segment size are chosen by the store, so they are ignored."""
    alike = replace(
        rebuilt, created_ms=stored.created_ms, updated_ms=stored.updated_ms, segment_size=stored.segment_size
    )
    names = [name for name in stored.__struct_fields__ if getattr(stored, name) != getattr(alike, name)]
    return "; ".join(f"{name} is {getattr(stored, name)}, not {getattr(alike, name)}" for name in names)


def _shown(row: EventRow) -> str:
    return f"partition {row.place.partition}, offset {row.place.offset}"
