"""Plans the read of one journal from a store that lags and a log that may have deleted old records.

A read takes these steps:

1. Get the barrier (its mark's offset, or the end offset) and the store's pointer. `unreplicated_range` returns the
   offsets between them, or None if the store is enough.
2. Read the head row. `stored_offset` returns the offset up to which that row includes all actions.
3. Summarize the range, from the cache or by scanning it. `plan_read` decides which events come from the store and which
   from the log. It needs the summary, so no event is returned before the unreplicated deletes are known.
4. `LogReader` extracts the remaining events from the log, by the same rules as every other fold.

The store's rows are at least as new as its head row, and the log is read to the end of the range. The result therefore
has every event before the barrier, and is the same whichever path it took.
"""

from collections.abc import Iterator, Sequence
from enum import Enum

from msgspec import Struct
from msgspec.structs import replace

from exactlog.core.journal import state as states
from exactlog.core.journal.action_fold import apply_action
from exactlog.core.journal.actions import ActionRecord, Append
from exactlog.core.journal.errors import COPY_HINT, HeadLost, JournalDeleted, Repartitioned
from exactlog.core.journal.event_rows import rows_of
from exactlog.core.journal.events import EventRow
from exactlog.core.journal.head_summary import HeadSummary
from exactlog.core.journal.keys import SeqNr, SeqRange
from exactlog.core.journal.rows import HeadRow
from exactlog.core.journal.state import JournalState
from exactlog.core.model.ids import TopicPartition

NOT_REPLICATED = -1
"""The pointer of a partition that has no replicated records."""


class ReadPath(Enum):
    """The source of a read's events, used as a metric label."""

    NOTHING = "nothing"
    STORE = "store"
    LOG = "log"
    STORE_THEN_LOG = "store_then_log"


class OffsetRange(Struct, frozen=True):
    """The offsets of a partition from `start` up to but excluding `end`."""

    start: int
    end: int


class IndexedRange(Struct, frozen=True):
    """A range in which all committed actions of a journal, other than marks, are at the ascending `offsets`."""

    start: int
    end: int
    offsets: Sequence[int]


class LogPart(Struct, frozen=True, kw_only=True):
    """The offsets to read from the log, and the journal's state before them."""

    offsets: OffsetRange
    before: JournalState | None


class ReadPlan(Struct, frozen=True, kw_only=True):
    """The sources of a read.

    Attributes:
        state: the journal's state at the barrier, or None if it does not exist.
        wanted: the sequence numbers to return, or None if the requested range has no event.
        store: the numbers to read from the store first, or None if it has none of them.
        log: the part of the log to read afterwards, or None if the store has all events.
    """

    state: JournalState | None
    wanted: SeqRange | None = None
    store: SeqRange | None = None
    log: LogPart | None = None

    @property
    def path(self) -> ReadPath:
        """Which sources the plan uses."""
        match self.store, self.log:
            case None, None:
                return ReadPath.NOTHING
            case None, _:
                return ReadPath.LOG
            case _, None:
                return ReadPath.STORE
            case _:
                return ReadPath.STORE_THEN_LOG

    def resumed(self, offset: int, state: JournalState | None) -> ReadPlan:
        """Return the plan without the log up to an offset, at which the journal had this state and no wanted event."""
        if self.log is None or not self.log.offsets.start <= offset < self.log.offsets.end:
            return self
        return replace(self, log=LogPart(offsets=OffsetRange(offset + 1, self.log.offsets.end), before=state))

    def log_after(self, last_seq_nr: int | None) -> LogPart | None:
        """Return the part of the log that is still needed after the store has returned events up to this number.

        Return None if the replicator caught up meanwhile and the store returned everything.
        """
        assert self.wanted is not None
        is_complete = last_seq_nr is not None and last_seq_nr >= self.wanted.last
        return None if is_complete else self.log


def unreplicated_range(
    topic_partition: TopicPartition, *, pointer: int | None, end: int, log_start: int
) -> OffsetRange | None:
    """Return the offsets that a read needs from the log, or None if the store has everything before `end`.

    Args:
        topic_partition: the journal's partition.
        pointer: the last replicated offset, or None if nothing is replicated.
        end: the read's barrier. The read must see every action before it.
        log_start: the log start offset.

    Raises:
        HeadLost: unreplicated records were deleted from the log.
    """
    start = (NOT_REPLICATED if pointer is None else pointer) + 1
    if end <= start:
        return None
    if log_start > start:
        raise head_lost(topic_partition, start, log_start)
    return OffsetRange(start, end)


def head_lost(topic_partition: TopicPartition, first_missing: int, log_start: int) -> HeadLost:
    """Build the error for offsets that were deleted from the log before the store received them."""
    return HeadLost(
        f"{topic_partition}: offsets {first_missing} to {log_start - 1} were deleted from the log, and the store does "
        "not have them",
        hint="use a store that has them, or restore a backup into a new directory; to continue without these "
        f"records, run `exactlog journal accept-log {topic_partition.topic} --store URL --accept-loss`",
    )


def stored_offset(topic_partition: TopicPartition, *, pointer: int | None, head: HeadRow | None) -> int:
    """Return the offset up to which a head row includes all actions of its journal, and after which it has none.

    The pointer must have been read before the head row. A replicator writes the head rows of a poll before it moves the
    pointer, so the row can be ahead of the pointer but never behind it. Without a row, the pointer must not have passed
    an action of the journal in between.

    Raises:
        Repartitioned: the head row is from another partition.
    """
    replicated_to = NOT_REPLICATED if pointer is None else pointer
    if head is None:
        return replicated_to
    if head.place.partition != topic_partition.partition:
        raise Repartitioned(
            f"a journal that is stored for partition {head.place.partition} now hashes to {topic_partition}",
            hint=COPY_HINT,
        )
    return max(replicated_to, head.offset)


def plan_read(wanted: SeqRange, *, head: HeadRow | None, summary: HeadSummary) -> ReadPlan:
    """Decide which events to read from the store and which from the log.

    Args:
        wanted: the requested sequence numbers.
        head: the journal's head row, if the store has one.
        summary: the summary from after `stored_offset` up to the barrier (see `HeadSummary.since`).
    """
    before = None if head is None else head.state
    state = summary.state_after(before)
    if state is None:
        return ReadPlan(state=None)
    first, last = max(wanted.first, state.delete_to + 1), min(wanted.last, state.seq_nr)
    if first > last:
        return ReadPlan(state=state)
    stored_to = 0
    if before is not None and not before.is_reset and before.record_id == state.record_id:
        stored_to = before.seq_nr
    seq_range = SeqRange(SeqNr(first), SeqNr(last))
    return ReadPlan(
        state=state,
        wanted=seq_range,
        store=seq_range if first <= stored_to else None,
        log=_log_part(summary, before) if last > stored_to else None,
    )


def _log_part(summary: HeadSummary, before: JournalState | None) -> LogPart:
    """Return the range to read, starting at the journal's first relevant action."""
    known = summary.known
    is_purged = known is not None and known.purged_at is not None and known.purged_at >= summary.start
    begins_at = summary.begins_at
    start = summary.start if begins_at is None else max(summary.start, begins_at)
    return LogPart(offsets=OffsetRange(start, summary.end), before=None if is_purged else before)


class LogReader:
    """Extracts the events of a journal's final incarnation from its actions in an offset range.

    Pass the actions to `take` in log order. Repeated actions are skipped.
    """

    def __init__(self, plan: ReadPlan, part: LogPart, *, next_seq_nr: int = 1) -> None:
        """Prepare to read `part` of a plan. Events below `next_seq_nr` were already returned."""
        assert plan.state is not None
        assert plan.wanted is not None
        self._incarnation = plan.state.record_id
        self._wanted = plan.wanted
        self._offsets = part.offsets
        self._state = part.before
        self._offset = part.offsets.start - 1
        self._next_seq_nr = max(next_seq_nr, plan.wanted.first)

    @property
    def is_done(self) -> bool:
        """Whether the last wanted event was returned or the range has ended."""
        return self._next_seq_nr > self._wanted.last or self._offset + 1 >= self._offsets.end

    def take(self, record: ActionRecord) -> Iterator[EventRow]:
        """Yield the wanted events that an action adds, in ascending order.

        Raises:
            DecodeError: the action adds wanted events and its value is malformed.
            JournalDeleted: they have been erased since the plan was made.
        """
        if not self._offset < record.offset < self._offsets.end:
            return
        self._offset = record.offset
        before = self._state
        self._state = apply_action(before, record)
        append = record.action
        if not isinstance(append, Append) or self._state is before or self._state is None:
            return
        is_wanted = self._next_seq_nr <= append.range.last and append.range.first <= self._wanted.last
        if self._state.record_id != self._incarnation or not is_wanted:
            return
        next_free_seq_nr = max(states.next_free_seq_nr(before), self._next_seq_nr)
        if next_free_seq_nr <= append.erased_to:
            raise JournalDeleted(
                f"journal {record.key}: events were erased while they were being read", hint="read the journal again"
            )
        for row in rows_of(record):
            if next_free_seq_nr <= row.seq_nr <= self._wanted.last:
                self._next_seq_nr = row.seq_nr + 1
                yield replace(row, record_id=self._incarnation)
