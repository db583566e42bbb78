"""Summarizes the effect of an offset range on one journal, independently of the journal's earlier state.

The *head* of a partition is its unreplicated tail: the records after the store's pointer. A summary is a small function
from a journal's state before a range to its state after the range. `join` composes summaries. It is associative, so a
range may be split anywhere, and idempotent, so repeated actions are skipped.

A summary is a list of steps. A *run* merges any number of unconditional appends and deletes. For a journal with last
event s that is deleted up to d, a run gives:

    last event  max(s, highest appended number)
    deleted to  max(d, min(highest delete, s), highest of min(delete, highest number appended before it))

An action with an expectation stays a separate step until the state before the range is known. An unconditional purge
makes everything before it irrelevant, so after one the state is known and later actions are evaluated immediately.
"""

from collections.abc import Iterable, Sequence
from typing import NamedTuple
from uuid import UUID

from msgspec import Struct
from msgspec.structs import replace

from exactlog.core.journal import state as states
from exactlog.core.journal.actions import ActionRecord, Append, Delete, Mark, Purge
from exactlog.core.journal.expectation import Expectation
from exactlog.core.journal.keys import record_id_of
from exactlog.core.journal.state import JournalState
from exactlog.core.model.errors import InvariantError
from exactlog.core.model.ids import TopicPartition

_NONE = 0


class Run(Struct, frozen=True, kw_only=True):
    """Consecutive unconditional appends and deletes, merged into one step. A number is 0 if no action sets it.

    Attributes:
        first_offset: the offset of the first action.
        last_offset: the offset of the last action.
        first_seq_nr: the first number of the first append.
        lowest_seq_nr: the lowest number of any append.
        last_seq_nr: the highest number of any append.
        delete_to: the highest number that any delete names.
        deleted_to: the highest number that a delete reaches within the appends before it in this run.
        is_ahead: a delete names numbers that a later append uses. Applying such a run twice would delete that append.
        starts: the incarnation that the action names. Such an action has an expectation, so it is never merged.
    """

    first_offset: int
    last_offset: int
    first_seq_nr: int = _NONE
    lowest_seq_nr: int = _NONE
    last_seq_nr: int = _NONE
    delete_to: int = _NONE
    deleted_to: int = _NONE
    is_ahead: bool = False
    starts: UUID | None = None

    def then(self, later: Run) -> Run:
        """Return this run followed by a later one."""
        lowest = min(filter(None, (self.lowest_seq_nr, later.lowest_seq_nr)), default=_NONE)
        return Run(
            first_offset=self.first_offset,
            last_offset=later.last_offset,
            first_seq_nr=self.first_seq_nr or later.first_seq_nr,
            lowest_seq_nr=lowest,
            last_seq_nr=max(self.last_seq_nr, later.last_seq_nr),
            delete_to=max(self.delete_to, later.delete_to),
            deleted_to=max(self.deleted_to, later.deleted_to, min(later.delete_to, self.last_seq_nr)),
            is_ahead=self.is_ahead or later.is_ahead or 0 < later.lowest_seq_nr <= self.delete_to,
        )

    def apply(self, state: JournalState | None, topic_partition: TopicPartition) -> JournalState:
        """Return the state after the run."""
        if state is not None and not state.is_reset:
            delete_to = max(state.delete_to, min(self.delete_to, state.seq_nr), self.deleted_to)
            return replace(state, seq_nr=max(state.seq_nr, self.last_seq_nr), delete_to=delete_to)
        new_id = self.starts or record_id_of(topic_partition, self.first_offset)
        record_id = new_id if state is None else state.record_id
        if self.last_seq_nr:
            delete_to = max(self.first_seq_nr - 1, self.deleted_to)
            return JournalState(self.last_seq_nr, delete_to, record_id=record_id)
        return states.delete(state, to=self.delete_to, record_id=new_id)


class Conditional(Struct, frozen=True):
    """An action with an expectation. `run` holds its one append or delete, and is None for a purge."""

    offset: int
    expect: Expectation
    run: Run | None

    @property
    def first_offset(self) -> int:
        """The action's offset."""
        return self.offset

    @property
    def last_offset(self) -> int:
        """The action's offset."""
        return self.offset

    def apply(self, state: JournalState | None, topic_partition: TopicPartition) -> JournalState | None:
        """Return the state after the action, which is unchanged if the expectation fails."""
        if not self.expect.holds(state):
            return state
        return None if self.run is None else self.run.apply(state, topic_partition)


type SummaryStep = Run | Conditional


class KnownState(Struct, frozen=True):
    """The state at the end of a range, known because of an unconditional purge or because `settle` supplied it.

    Attributes:
        state: the state at the end of the range, or None if the journal does not exist.
        changed_at: the offset of the last action. It is before the range if the range has none.
        purged_at: the offset of the last unconditional purge, or None if `settle` supplied the starting state.
        begins_at: the offset of the first action after that purge, or else in the range. None if there is none.
        incarnation_at: the offset of the action that started the current incarnation, or None if it is the incarnation
            of the starting state.
    """

    state: JournalState | None
    changed_at: int
    purged_at: int | None = None
    begins_at: int | None = None
    incarnation_at: int | None = None


class HeadSummary(Struct, frozen=True, kw_only=True):
    """The effect of a partition's offsets from `start` to `end` on one journal.

    Attributes:
        topic_partition: the partition.
        start: the first offset of the range.
        end: the offset after the range.
        steps: the actions in order. Empty if `known` is set.
        known: the final state, if it no longer depends on the state before the range.
    """

    topic_partition: TopicPartition
    start: int
    end: int
    steps: tuple[SummaryStep, ...] = ()
    known: KnownState | None = None

    @property
    def is_empty(self) -> bool:
        """Whether the range has no action of the journal other than marks."""
        return self.last_offset is None

    @property
    def last_offset(self) -> int | None:
        """The offset of the last action, or None if there is none."""
        if self.known is not None:
            return self.known.changed_at if self.known.changed_at >= self.start else None
        return self.steps[-1].last_offset if self.steps else None

    @property
    def begins_at(self) -> int | None:
        """The offset of the first action after the last unconditional purge, or None if there is none."""
        if self.known is not None:
            return self.known.begins_at
        return self.steps[0].first_offset if self.steps else None

    @property
    def size(self) -> int:
        """The number of steps kept in memory."""
        return 1 if self.known is not None else len(self.steps)

    def state_after(self, before: JournalState | None) -> JournalState | None:
        """Return the state at the end of the range, given the state at its start.

        An incarnation that started before the range keeps the record id from `before`, because kafka-journal generates
        record ids at random.
        """
        if self.known is None:
            return _fold(before, self.steps, self.topic_partition).state
        state, incarnation_at = self.known.state, self.known.incarnation_at
        if state is not None and before is not None and incarnation_at is not None and incarnation_at < self.start:
            return replace(state, record_id=before.record_id)
        return state

    def since(self, offset: int) -> HeadSummary | None:
        """Return the part of the summary that applies to a state which includes exactly the actions up to `offset`.

        Return None if the caller has to read the log instead: the summary starts too late, or a run spans the offset
        and cannot be applied twice.
        """
        if offset + 1 < self.start:
            return None
        last_offset = self.last_offset
        if offset >= self.end or last_offset is None or last_offset <= offset:
            end = max(self.end, offset + 1)
            return HeadSummary(topic_partition=self.topic_partition, start=offset + 1, end=end)
        if self.known is not None:
            return replace(self, start=offset + 1)
        steps = tuple(step for step in self.steps if step.last_offset > offset)
        first = steps[0]
        if first.first_offset <= offset and isinstance(first, Run) and first.is_ahead:
            return None
        return replace(self, start=offset + 1, steps=steps)


def empty_summary(topic_partition: TopicPartition, start: int, end: int | None = None) -> HeadSummary:
    """Return the summary of a range in which the journal has no action."""
    return HeadSummary(topic_partition=topic_partition, start=start, end=start if end is None else end)


def settle(summary: HeadSummary, before: JournalState | None) -> HeadSummary:
    """Evaluate all steps against the state before the range.

    Actions that are added to a settled summary are evaluated immediately, so it stays small however many there are.
    """
    if summary.known is not None:
        return summary
    folded = _fold(before, summary.steps, summary.topic_partition)
    known = KnownState(
        folded.state,
        changed_at=summary.start - 1 if summary.last_offset is None else summary.last_offset,
        begins_at=summary.begins_at,
        incarnation_at=folded.incarnation_at,
    )
    return replace(summary, steps=(), known=known)


def join(earlier: HeadSummary, later: HeadSummary) -> HeadSummary:
    """Return the summary of two adjacent ranges. If one range contains the other, return the larger summary.

    Raises:
        InvariantError: the ranges are of different partitions, have a gap between them, or overlap partly.
    """
    if earlier.topic_partition != later.topic_partition:
        raise InvariantError(f"{earlier.topic_partition} cannot be joined to {later.topic_partition}")
    if earlier.end != later.start:
        return _containing(earlier, later)
    if later.known is not None:
        return replace(later, start=earlier.start, known=_combine_known(earlier, later, later.known))
    if earlier.known is not None:
        return replace(earlier, end=later.end, known=_advance(earlier.known, later))
    return replace(earlier, end=later.end, steps=_concatenated(earlier.steps, later.steps))


def _containing(one: HeadSummary, other: HeadSummary) -> HeadSummary:
    """Return the summary whose range contains the other's."""
    for outer, inner in ((one, other), (other, one)):
        if outer.start <= inner.start and inner.end <= outer.end:
            return outer
    ranges = f"{one.start} to {one.end} and {other.start} to {other.end}"
    raise InvariantError(f"{one.topic_partition}: the offset ranges {ranges} are not adjacent")


def add_action(summary: HeadSummary, record: ActionRecord) -> HeadSummary:
    """Extend a summary up to and including an action. An action that it already covers is skipped.

    The caller guarantees that the journal has no action between the end of the summary and this one.
    """
    if record.offset < summary.end:
        return summary
    span = HeadSummary(topic_partition=summary.topic_partition, start=summary.end, end=record.offset + 1)
    return join(summary, _with_action(span, record))


def summarize(topic_partition: TopicPartition, records: Iterable[ActionRecord], *, start: int, end: int) -> HeadSummary:
    """Summarize one journal's actions, given in log order. Actions outside the range are skipped."""
    summary = empty_summary(topic_partition, start)
    for record in records:
        if record.offset < end:
            summary = add_action(summary, record)
    return replace(summary, end=max(summary.end, end))


def _with_action(span: HeadSummary, record: ActionRecord) -> HeadSummary:
    """Add the action that an empty range ends with."""
    offset, action = record.offset, record.action
    if isinstance(action, Mark):
        return span
    run = _run_of(action, offset)
    if not action.expect.is_any:
        return replace(span, steps=(Conditional(offset, action.expect, run),))
    if run is None:
        return replace(span, known=KnownState(None, changed_at=offset, purged_at=offset))
    return replace(span, steps=(run,))


def _run_of(action: Append | Delete | Purge, offset: int) -> Run | None:
    match action:
        case Append(range=numbers):
            return Run(
                first_offset=offset,
                last_offset=offset,
                first_seq_nr=numbers.first,
                lowest_seq_nr=numbers.first,
                last_seq_nr=numbers.last,
                starts=action.starts,
            )
        case Delete(to=to):
            return Run(first_offset=offset, last_offset=offset, delete_to=to, starts=action.starts)
        case Purge():
            return None


def _combine_known(earlier: HeadSummary, later: HeadSummary, known: KnownState) -> KnownState:
    """Combine two ranges when the later one's state is known. Without a purge, the offsets cover both ranges."""
    if known.purged_at is not None:
        return known
    changed_at = earlier.last_offset if later.last_offset is None else later.last_offset
    return replace(
        known,
        changed_at=earlier.start - 1 if changed_at is None else changed_at,
        purged_at=None if earlier.known is None else earlier.known.purged_at,
        begins_at=known.begins_at if earlier.begins_at is None else earlier.begins_at,
    )


def _advance(known: KnownState, later: HeadSummary) -> KnownState:
    if not later.steps:
        return known
    folded = _fold(known.state, later.steps, later.topic_partition)
    return replace(
        known,
        state=folded.state,
        changed_at=later.steps[-1].last_offset,
        begins_at=later.steps[0].first_offset if known.begins_at is None else known.begins_at,
        incarnation_at=known.incarnation_at if folded.incarnation_at is None else folded.incarnation_at,
    )


class _Folded(NamedTuple):
    """A fold's final state, and the offset that started its incarnation."""

    state: JournalState | None
    incarnation_at: int | None = None


def _fold(before: JournalState | None, steps: Iterable[SummaryStep], topic_partition: TopicPartition) -> _Folded:
    state, incarnation_at = before, None
    for step in steps:
        was_none = state is None
        state = step.apply(state, topic_partition)
        if was_none and state is not None:
            incarnation_at = step.first_offset
    return _Folded(state, incarnation_at)


def _concatenated(earlier: Sequence[SummaryStep], later: Sequence[SummaryStep]) -> tuple[SummaryStep, ...]:
    """Concatenate steps, merging two runs that meet."""
    if earlier and later and isinstance(earlier[-1], Run) and isinstance(later[0], Run):
        return (*earlier[:-1], earlier[-1].then(later[0]), *later[1:])
    return (*earlier, *later)
