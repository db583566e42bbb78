"""Numbers the appends of a transaction and evaluates them, with the rules that readers will apply."""

from collections.abc import Collection, Sequence

from msgspec import Struct
from msgspec.structs import replace

from exactlog.core.journal.actions import ActionRecord, Append
from exactlog.core.journal.append_outcome import Appended, ExpectationFailed, Overtaken, append_outcomes
from exactlog.core.journal.commands import CommandId
from exactlog.core.journal.errors import ForkedJournalError
from exactlog.core.journal.expectation import Expectation
from exactlog.core.journal.keys import JournalKey, LogPosition
from exactlog.core.journal.state import JournalState, next_free_seq_nr
from exactlog.core.model.ids import Offset
from exactlog.journal.append.appender import Appender, Draft
from exactlog.journal.read.view import StateAtOffset


class PendingAppend:
    """An append in a transaction. `appended` holds its result after the commit."""

    def __init__(self, key: JournalKey, draft: Draft) -> None:
        self.key = key
        self.draft = draft
        self.is_update = False
        self.command: CommandId | None = None  # the key of a plain append, which the commit looks up
        self.loads: Collection[Expectation] = ()  # the stored states that it relies on; see `outdated_draft`
        self.appended: Appended | None = None


class Numbered(Struct, frozen=True):
    """The appends to one journal, numbered after its known state."""

    key: JournalKey
    known: StateAtOffset
    pending: tuple[PendingAppend, ...]
    appends: tuple[Append, ...]


class Validated(Struct, frozen=True):
    """The appends to one journal whose expectations hold, and the journal's state after them."""

    key: JournalKey
    known: StateAtOffset
    pending: tuple[PendingAppend, ...]
    results: tuple[Appended, ...]
    records: Sequence[ActionRecord]


class OvertakenError(Exception):
    """Another writer was first, but the caller's expectations may still hold. The transaction is retried."""


class ConflictFoundError(Exception):
    """An expectation failed. The `Conflict` is built after the abort, when the journal can be read again."""

    def __init__(self, key: JournalKey, draft: Draft, before: JournalState | None) -> None:
        super().__init__(str(key))
        self.key = key
        self.draft = draft
        self.before = before


def by_key(appends: Sequence[PendingAppend]) -> dict[JournalKey, list[PendingAppend]]:
    """Group appends by journal, keeping their order."""
    grouped: dict[JournalKey, list[PendingAppend]] = {}
    for pending in appends:
        grouped.setdefault(pending.key, []).append(pending)
    return grouped


def number(appender: Appender, key: JournalKey, pending: Sequence[PendingAppend], known: StateAtOffset) -> Numbered:
    """Number the appends consecutively after the journal's last event. Raises as `Appender.numbered`."""
    state, appends = known.state, []
    for one in pending:
        append = appender.numbered(key, one.draft, state)
        appends.append(append)
        last = max(append.range.last, next_free_seq_nr(state) - 1)
        # The next append expects no incarnation id. This one may start an incarnation, whose id comes from its offset.
        state = JournalState(last)
    return Numbered(key, known, tuple(pending), tuple(appends))


def outdated_draft(pending: Sequence[PendingAppend], before: JournalState | None) -> Draft | None:
    """Return the append to report in a `Conflict` if its journal has changed since the transaction loaded it.

    One step may check that an account is open, and another credit it. The credit's own expectation does not cover that
    check. Nor can the first append carry it for the others, because that append may be left out as a repetition. So
    each load is compared with the journal's state before all of the transaction's appends.
    """
    for one in pending:
        for loaded in one.loads:
            if not loaded.holds(before):
                return replace(one.draft, expect=loaded)
    return None


def _check_loads(one: Numbered, before: JournalState | None) -> None:
    if (outdated := outdated_draft(one.pending, before)) is not None:
        raise ConflictFoundError(one.key, outdated, before)


def check(one: Numbered) -> None:
    """Raise as `validate` does, unless the appends would take effect in the journal's known state."""
    state, first = one.known.state, one.appends[0]
    _check_loads(one, state)
    if len(one.appends) > 1 or not first.expect.holds(state) or first.range.first < next_free_seq_nr(state):
        validate(one, state, range(len(one.appends)), 0)  # the result does not depend on the offsets


def validate(one: Numbered, before: JournalState | None, offsets: Sequence[int], now_ms: int) -> Validated:
    """Evaluate a journal's appends against its state just before them. Raise unless all of them take effect."""
    _check_loads(one, before)
    topic_partition = one.known.topic_partition
    records = [
        ActionRecord(one.key, LogPosition(topic_partition.partition, Offset(offset)), now_ms, append)
        for offset, append in zip(offsets, one.appends, strict=True)
    ]
    results, after = append_outcomes(records, before)
    appended: list[Appended] = []
    for pending, append, result in zip(one.pending, one.appends, results, strict=True):
        match result:
            case Appended():
                appended.append(result)
            case ExpectationFailed() if append.expect != pending.draft.expect and pending.draft.expect.holds(before):
                raise OvertakenError  # only the expectation that `number` has added failed, and not the caller's
            case ExpectationFailed():
                raise ConflictFoundError(one.key, pending.draft, before)
            case Overtaken(actual=actual):
                raise ForkedJournalError(
                    f"the transaction was not committed: journal {one.key} was already at event {actual}, so an "
                    f"append cannot start at {append.range.first}",
                    hint="omit seq_nr to number the events automatically, or pass an expectation",
                )
    return Validated(one.key, StateAtOffset(topic_partition, offsets[-1], after), one.pending, tuple(appended), records)
