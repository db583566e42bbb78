"""Finds the events of a whole partition that took effect and were not purged, without a store."""

from collections.abc import Iterable

from exactlog.core.journal.action_fold import apply_action
from exactlog.core.journal.actions import ActionRecord, Append, Purge
from exactlog.core.journal.state import JournalState, next_free_seq_nr


class PartitionOutcomes:
    """The outcomes of a partition's appends, given all its committed actions in order.

    Most appends take effect, so only the exceptions are stored. Memory therefore grows with the journals and the lost
    appends, and not with the other events.
    """

    def __init__(self, records: Iterable[ActionRecord]) -> None:
        self._purged_at: dict[str, int] = {}  # the offset of each journal's last effective purge
        self._first_new: dict[int, int | None] = {}  # by offset, for the appends that lost some or all of their events
        states: dict[str, JournalState | None] = {}
        for record in records:
            action = record.action
            before = states.get(record.key.id)
            after = states[record.key.id] = apply_action(before, record)
            if isinstance(action, Append):
                if after is before:
                    self._first_new[record.offset] = None
                elif (first_free := next_free_seq_nr(before)) > action.range.first:
                    self._first_new[record.offset] = first_free
            elif isinstance(action, Purge) and after is None:
                self._purged_at[record.key.id] = record.offset

    def first_seq_nr(self, append: ActionRecord) -> int | None:
        """Return the number from which an append's events are valid, or None if it lost or was purged."""
        offset = append.offset
        return None if offset < self._purged_at.get(append.key.id, 0) else self._first_new.get(offset, 1)
