"""Looking at a journal: what the store holds of it, and what the log makes of that up to now (seed 003).

Nothing is told of a journal before every action ahead of the store is known.
"""

import asyncio
from collections.abc import Sequence
from typing import Final, Protocol
from uuid import uuid4

from msgspec import Struct
from msgspec.structs import replace

from exactlog.client.tasks import all_of
from exactlog.client.transactions import OutcomeUnknownError
from exactlog.core.journal.actions import ActionRecord, Append, Mark
from exactlog.core.journal.errors import Retriable
from exactlog.core.journal.head_summary import HeadSummary, add_action, empty_summary, settle
from exactlog.core.journal.keys import JournalKey
from exactlog.core.journal.new_actions import Writer
from exactlog.core.journal.read_plan import OffsetRange, stored_offset, unreplicated_range
from exactlog.core.journal.rows import HeadRow
from exactlog.core.journal.state import JournalState
from exactlog.core.model.ids import TopicPartition
from exactlog.journal.log.action_log import ActionLog
from exactlog.journal.log.topic_guard import TopicGuard
from exactlog.journal.metrics import JournalMetrics, Spared
from exactlog.journal.settings import JournalSettings, ReadBarrier
from exactlog.journal.store_ports import EventualJournal

_DOUBT_PAUSE_S: Final = 0.05
_SHORT_SCAN_RECORDS: Final = 16
"""So few records of others are read as soon as the cache is asked."""


class StoredState(Struct, frozen=True):
    """What a store holds of a journal: every action up to `offset`, and none behind it."""

    topic_partition: TopicPartition
    offset: int
    head: HeadRow | None
    pointer: int | None


class JournalView(Struct, frozen=True):
    """A journal at one moment.

    Attributes:
        held: what the store holds.
        end: every action before this offset is in the sight.
        summary: of the log behind what is held, decided.
        kept: the actions that were found there; None: they were too many, or the summary came from elsewhere.
    """

    stored: StoredState
    end: int
    summary: HeadSummary
    kept: Sequence[ActionRecord] | None

    @property
    def topic_partition(self) -> TopicPartition:
        """The partition."""
        return self.stored.topic_partition

    @property
    def state(self) -> JournalState | None:
        """Where the journal stands; None: there is none."""
        return self.summary.state_after(self.before)

    @property
    def before(self) -> JournalState | None:
        """Where it stands in the store."""
        return _state(self.stored.head)


class StateAtOffset(Struct, frozen=True):
    """A journal as it was once: every action up to `offset` is in the state, none behind it."""

    topic_partition: TopicPartition
    offset: int
    state: JournalState | None


class HeadSummaries(Protocol):
    """Who may know what the head of a partition makes of a journal, without a look at the log."""

    async def summary(
        self, topic_partition: TopicPartition, key_id: str, *, offset: int, end: int
    ) -> HeadSummary | None:
        """What stands behind an offset, up to `end` or further; None: it cannot tell."""

    async def is_untouched(self, topic_partition: TopicPartition, key_id: str, *, after: int, before: int) -> bool:
        """Whether they know that no action of a journal lies behind one offset and before another one."""

    def settled(self, topic_partition: TopicPartition, key_id: str, summary: HeadSummary) -> None:
        """A summary that came from here, decided since by who knew the state before it."""


class ViewLoader:
    """Looks at journals."""

    def __init__(
        self,
        log: ActionLog,
        store: EventualJournal,
        settings: JournalSettings,
        metrics: JournalMetrics,
        *,
        writer: Writer,
        cache: HeadSummaries | None,
        topics: TopicGuard,
    ) -> None:
        self.topics = topics
        self._log = log
        self._store = store
        self._settings = settings
        self._metrics = metrics
        self._writer = writer
        self._cache = cache

    @property
    def has_cache(self) -> bool:
        """Whether a look is likely not to read the log."""
        return self._cache is not None

    async def stored(self, key: JournalKey) -> StoredState:
        """What the store holds of a journal.

        Raises:
            Repartitioned: it holds it in another partition.
            Retriable: the store cannot be asked.
        """
        if not await self.topics.exists(key.topic):
            return _empty_view(key).stored
        return await self._stored(key, await self._log.partition_of(key))

    async def load(self, key: JournalKey) -> JournalView:
        """The journal as it is now.

        Raises:
            HeadLost: a part of the log is gone that is not replicated.
            Repartitioned: the topic has another number of partitions than it had.
            DecodeError: an action of the journal cannot be read.
            Retriable: the log or the store cannot be asked, or what they say cannot be told apart yet.
        """
        if not await self.topics.exists(key.topic):
            return _empty_view(key)
        deadline = asyncio.get_running_loop().time() + self._settings.no_progress_ms / 1000
        while True:
            view = await self._load_once(key)
            doubt_at = view.summary.doubt_at(view.before)
            if doubt_at is None:
                return view
            if asyncio.get_running_loop().time() > deadline:
                raise Retriable(
                    f"journal {key}: whether the purge at offset {doubt_at} of {view.topic_partition} "
                    "was carried out cannot "
                    "be told before it is replicated",
                    hint="see that the replicator of the topic runs, and read again",
                )
            await asyncio.sleep(_DOUBT_PAUSE_S)

    async def state_at(self, key: JournalKey, known: StateAtOffset, *, end: int) -> JournalState | None:
        """The state of a journal behind every action before `end`, from one that is known of an earlier offset.

        Raises as `load`.
        """
        return known.state if await self.is_untouched(key, known, end=end) else await self.scan_to(key, known, end=end)

    async def is_untouched(self, key: JournalKey, known: StateAtOffset, *, end: int) -> bool:
        """Whether there is no action of a journal behind what is known and before `end`, so far as the cache knows.

        Where many journals are appended to at once, each would else read what all others have written meanwhile.
        """
        if end <= known.offset + 1:
            return True
        if self._cache is None:
            return False
        is_untouched = await self._cache.is_untouched(known.topic_partition, key.id, after=known.offset, before=end)
        self._metrics.spared[Spared.SCAN].inc(is_untouched)
        return is_untouched

    async def scan_to(self, key: JournalKey, known: StateAtOffset, *, end: int) -> JournalState | None:
        """As `state_at`, where the log has to be read. Raises as `load`."""
        newer = known if is_near(known.offset, end) else await self._newer_state(key, known, end=end)
        if newer is not known and await self.is_untouched(key, newer, end=end):
            return newer.state
        summary, _ = await self._scan(newer, key, end=end)
        if newer is not known and summary.doubt_at(newer.state) is not None:
            summary, _ = await self._scan(known, key, end=end)
        return summary.state_after(known.state)  # it is settled: what was before is in it

    async def applied(self, key: JournalKey, record: ActionRecord) -> JournalState | None:
        """The state behind an action, where that is the last one that the store has carried out; None: it is not."""
        head = (await self.stored(key)).head
        return head.state if head is not None and head.offset == record.offset else None

    async def _newer_state(self, key: JournalKey, known: StateAtOffset, *, end: int) -> StateAtOffset:
        """What the store holds, where that is more than what is known, and not too much."""
        stored = await self._stored(key, known.topic_partition)
        is_between = known.offset < stored.offset < end
        return StateAtOffset(known.topic_partition, stored.offset, _state(stored.head)) if is_between else known

    async def barrier(self, key: JournalKey, topic_partition: TopicPartition) -> int:
        """The offset before which a read that begins now is to see everything."""
        if self._settings.barrier is ReadBarrier.END_OFFSET or not self.topics.allows_marks(key.topic):
            return await self._log.end(topic_partition)
        try:
            return (await self.write_mark(key, topic_partition, str(uuid4()))).offset
        except OutcomeUnknownError:  # a mark changes nothing, so the caller need not hear that one may be written
            return await self._log.end(topic_partition)

    async def write_mark(self, key: JournalKey, topic_partition: TopicPartition, mark_id: str) -> ActionRecord:
        """Write a mark."""
        mark = Mark(id=mark_id, origin=self._writer.origin, version=self._writer.version)
        return await self._log.write(key, topic_partition, mark)

    # --- one look -----------------------------------------------------------------------------------------------------

    async def _load_once(self, key: JournalKey) -> JournalView:
        topic_partition = await self._log.partition_of(key)
        is_marked = asyncio.Event()

        async def mark() -> int:
            end = await self.barrier(key, topic_partition)
            is_marked.set()
            return end

        async def read_store() -> StoredState:
            stored = await self._stored(key, topic_partition)
            self._metrics.spared[Spared.WAIT_FOR_MARK].inc(not is_marked.is_set())
            return stored

        marking, reading_store = asyncio.create_task(mark()), asyncio.create_task(read_store())
        await all_of((marking, reading_store))
        end, stored = marking.result(), reading_store.result()
        # The store can be past the barrier because the replicator was fast, but never past the end of the log.
        if stored.offset >= end and stored.offset >= (log_end := await self._log.end(topic_partition)):
            raise self.topics.rewound(topic_partition, stored.offset, log_end)
        view = await self._without_scan(stored, key, end=end)
        if view is None and self._cache is not None and not is_near(stored.offset, end):
            stored = await self._stored(
                key, topic_partition
            )  # the store may have gone on, and the cache forgotten what it has
            view = await self._without_scan(stored, key, end=end)
        if view is None:
            summary, kept = await self._scan(
                StateAtOffset(topic_partition, stored.offset, _state(stored.head)), key, end=end
            )
            view = JournalView(stored, end, summary, kept)
        return view

    async def _without_scan(self, stored: StoredState, key: JournalKey, *, end: int) -> JournalView | None:
        """The sight, where the log need not be read for it."""
        if unreplicated_range(stored.topic_partition, pointer=stored.pointer, end=end, log_start=0) is None:
            self._metrics.spared[Spared.LOG].inc()
            return JournalView(stored, end, empty_summary(stored.topic_partition, stored.offset + 1), ())
        summary = await self._cached(stored, key, _state(stored.head), end=end)
        return None if summary is None else JournalView(stored, end, summary, None)

    async def _stored(self, key: JournalKey, topic_partition: TopicPartition) -> StoredState:
        """The pointer first: the head row is at least as new then."""
        pointer_row = await self._store.pointer(topic_partition)
        head = await self._store.head(key)
        pointer = None if pointer_row is None else pointer_row.offset
        return StoredState(topic_partition, stored_offset(topic_partition, pointer=pointer, head=head), head, pointer)

    async def _cached(
        self, stored: StoredState, key: JournalKey, before: JournalState | None, *, end: int
    ) -> HeadSummary | None:
        if self._cache is None:
            return None
        summary = await self._cache.summary(stored.topic_partition, key.id, offset=stored.offset, end=end)
        if summary is None:
            return None
        self._metrics.spared[Spared.SCAN].inc()
        settled = settle(summary, before)
        if settled.doubt_at(before) is None:
            self._cache.settled(stored.topic_partition, key.id, settled)
        return settled

    async def _scan(
        self, known: StateAtOffset, key: JournalKey, *, end: int
    ) -> tuple[HeadSummary, list[ActionRecord] | None]:
        """Read the log once, and keep what was found, if it is not too much. The summary is small in any case."""
        self._metrics.scans.inc()
        offsets = OffsetRange(known.offset + 1, end)
        summary = settle(empty_summary(known.topic_partition, offsets.start), known.state)
        kept: list[ActionRecord] | None = []
        kept_bytes = 0
        async for record in self._log.actions(known.topic_partition, offsets, key.id):
            summary = add_action(summary, record)
            if kept is None or isinstance(record.action, Mark):
                continue
            kept.append(record)
            kept_bytes += len(record.action.payload) if isinstance(record.action, Append) else 0
            if len(kept) > self._settings.buffer_actions_max or kept_bytes > self._settings.buffer_bytes_max:
                kept = None
        return replace(summary, end=max(summary.end, end)), kept


def is_near(offset: int, end: int) -> bool:
    """Whether what is behind an offset is read from the log as soon as anybody else is asked."""
    return end - offset <= _SHORT_SCAN_RECORDS


def _empty_view(key: JournalKey) -> JournalView:
    """Return the view of a journal whose topic does not exist. Its partition number means nothing."""
    topic_partition = TopicPartition(key.topic, 0)
    return JournalView(StoredState(topic_partition, -1, None, None), 0, empty_summary(topic_partition, 0), ())


def _state(head: HeadRow | None) -> JournalState | None:
    return None if head is None else head.state
