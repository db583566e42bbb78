"""Determines the outcome of an append from the journal's state just before it in the log.

Readers apply the same rules to the same state, so the writer's result matches what they see.
"""

from collections.abc import Sequence

from msgspec import Struct

from exactlog.core.journal.action_fold import apply_action
from exactlog.core.journal.actions import ActionRecord, Append
from exactlog.core.journal.events import EventRow
from exactlog.core.journal.expectation import Expectation
from exactlog.core.journal.state import JournalState, next_free_seq_nr
from exactlog.core.model.errors import InvariantError


class Appended(Struct, frozen=True, dict=True):
    """The result of a successful append.

    Attributes:
        seq_nr: the sequence number of its last event.
        partition: the partition of its record.
        offset: the offset of its record.
    """

    seq_nr: int
    partition: int
    offset: int


def in_topic(appended: Appended, topic: str) -> Appended:
    """Note a result's topic. It is not a field, because applications construct, compare and unpack the three fields."""
    vars(appended)["_topic"] = topic
    return appended


def topic_of(written: object) -> str | None:
    """Return the topic that `in_topic` has noted, or None."""
    return getattr(written, "_topic", None)


class ExpectationFailed(Struct, frozen=True):
    """The append's expectation did not hold, so it has no effect.

    Attributes:
        expected: the expectation.
        actual: the last sequence number before the append, or None if the journal did not exist.
    """

    expected: Expectation
    actual: int | None


class Overtaken(Struct, frozen=True):
    """An earlier append already used some of the sequence numbers. This is called a fork.

    Attributes:
        actual: the last sequence number before this append. Events up to it belong to other appends.
        taken: the last event of this append that took effect, or None if none did.
    """

    actual: int
    taken: int | None


type AppendOutcome = Appended | ExpectationFailed | Overtaken


def append_outcome(record: ActionRecord, before: JournalState | None) -> AppendOutcome:
    """Return the outcome of an append, given its journal's state before it."""
    append = record.action
    if not isinstance(append, Append):
        raise InvariantError(f"not an append: {record.place}")
    actual = None if before is None else before.seq_nr
    if not append.expect.holds(before):
        return ExpectationFailed(append.expect, actual)
    first_free = next_free_seq_nr(before)
    if append.range.first < first_free:
        return Overtaken(first_free - 1, append.range.last if append.range.last >= first_free else None)
    return Appended(append.range.last, record.place.partition, record.place.offset)


def append_outcomes(
    records: Sequence[ActionRecord], before: JournalState | None
) -> tuple[tuple[AppendOutcome, ...], JournalState | None]:
    """Return the outcomes of consecutive appends to one journal, as in a transaction, and the final state."""
    outcomes = []
    for record in records:
        outcomes.append(append_outcome(record, before))
        before = apply_action(before, record)
    return tuple(outcomes), before


def original_result(append: Append, rows: Sequence[EventRow]) -> Appended | None:
    """Return the result of an earlier append with the same event ids, or None if there was none.

    Args:
        append: the retry, whose expectation has failed.
        rows: the journal's events from where the append would have started. They must cover the first append there.
    """
    of_first = [row for row in rows if row.place == rows[0].place]
    if not append.event_ids or tuple(row.event_id for row in of_first) != append.event_ids:
        return None
    last = of_first[-1]
    return Appended(last.seq_nr, last.place.partition, last.place.offset)
