"""Optimistic concurrency: the condition under which an action takes effect.

The expectation is part of the action header. Readers, caches and replicators evaluate it against the state that the
preceding actions produce, and ignore the action if it fails. They all see the same log, so they all agree. Of two
writers with the same expectation exactly one wins, without any support from the broker.
"""

from typing import Final
from uuid import UUID

from msgspec import Struct

from exactlog.core.journal.errors import JournalInputError
from exactlog.core.journal.keys import SeqNr, check_seq_nr
from exactlog.core.journal.state import JournalState


class Expectation(Struct, frozen=True):
    """A condition on a journal. A field that is None is not checked.

    Attributes:
        exists: whether the journal exists.
        seq_nr: its last sequence number. This implies that it exists.
        record_id: its incarnation, which distinguishes it from an earlier or later journal with the same id.
    """

    exists: bool | None = None
    seq_nr: SeqNr | None = None
    record_id: UUID | None = None

    @property
    def is_any(self) -> bool:
        """Whether the expectation always holds."""
        return self == ANY

    def holds(self, state: JournalState | None) -> bool:
        """Return whether a journal in this state meets the expectation. None means that it does not exist."""
        if state is None:
            return not self.exists and self.seq_nr is None and self.record_id is None
        return (
            self.exists is not False
            and self.seq_nr in {None, state.seq_nr}
            and self.record_id in {None, state.record_id}
        )

    def __str__(self) -> str:
        if self.is_any:
            return "anything"
        incarnation = "" if self.record_id is None else f" in incarnation {self.record_id}"
        if self.seq_nr is not None:
            return f"its last event to be {self.seq_nr}{incarnation}"
        return "no journal" if self.exists is False else f"a journal{incarnation}"


ANY: Final = Expectation()
"""No condition."""
NO_STREAM: Final = Expectation(exists=False)
"""The journal does not exist: it was never written, or it was purged."""
EXISTS: Final = Expectation(exists=True)
"""The journal exists, even if all its events are deleted."""


def expectation_of(expect: Expectation | int) -> Expectation:
    """Validate an `expect` argument. An integer means the last sequence number.

    Raises:
        JournalInputError: it is neither a valid `Expectation` nor an integer from 1 to 2^63-1.
    """
    if expect is ANY:
        return ANY
    if isinstance(expect, Expectation):
        if not all(map(isinstance, (expect.exists, expect.record_id), (bool | None, UUID | None), strict=True)):
            raise JournalInputError(f"invalid {expect!r}: exists must be a bool and record_id a UUID")
        if expect.seq_nr is None:
            return expect
        return Expectation(expect.exists, check_seq_nr(expect.seq_nr, what="the expected last event"), expect.record_id)
    if expect == 0:
        raise JournalInputError("the last event of a journal cannot be 0", hint="expect NO_STREAM for a new journal")
    return Expectation(seq_nr=check_seq_nr(expect, what="the expected last event"))
