"""The error for a failed expectation."""

from collections.abc import Sequence

from exactlog.core.journal.errors import JournalError
from exactlog.core.journal.expectation import Expectation
from exactlog.core.journal.keys import JournalKey


class Conflict(JournalError):  # noqa: N818  public name
    """The journal did not meet the writer's expectation, so the write had no effect.

    Attributes:
        key: the journal.
        expected: the writer's expectation.
        actual: the journal's last sequence number at that point in the log, or None if it did not exist.
        events: the first events after the expected number, up to any that is unreadable. Empty for a purge.
    """

    code = "version-conflict"

    def __init__(
        self, key: JournalKey, *, expected: Expectation, actual: int | None, events: Sequence[object] = ()
    ) -> None:
        found = "the journal does not exist" if actual is None else f"its last event is {actual}"
        super().__init__(
            f"journal {key}: expected {expected}, but {found}",
            hint="read the journal again, and retry with its current sequence number",
        )
        self.key = key
        self.expected = expected
        self.actual = actual
        self.events = tuple(events)
