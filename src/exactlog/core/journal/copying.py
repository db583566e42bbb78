"""Rewrites actions for another topic, in which they get other partitions and offsets.

Expectations and snapshots name an incarnation by its id, which an original action takes from its position. So the copy
of an incarnation's first action stores the id. It is a new one, because the target can have the source's name, and a
later incarnation could then start at the position from which the old id came.
"""

from collections.abc import Iterable, Iterator
from itertools import groupby
from uuid import NAMESPACE_OID, UUID, uuid5

from msgspec.structs import replace

from exactlog.core.journal.action_fold import apply_action
from exactlog.core.journal.actions import ActionRecord, Append, Delete, Mark, Purge
from exactlog.core.journal.events import EventRow, RecordMetadata
from exactlog.core.journal.expectation import NO_STREAM
from exactlog.core.journal.keys import SEQ_NR_MIN, JournalKey
from exactlog.core.journal.new_actions import NewEvent, Writer, new_append
from exactlog.core.journal.rows import HeadRow
from exactlog.core.journal.state import JournalState


class JournalCopy:
    """Follows one journal through the source.

    Attributes:
        state: its state in the source after the actions so far.
        copied_id: the id of that incarnation in the target.
    """

    def __init__(self) -> None:
        self.state: JournalState | None = None
        self.copied_id: UUID | None = None

    def copy(self, record: ActionRecord) -> Append | Delete | Purge | None:
        """Return the next action as the target needs it, or None for a mark or a failed expectation."""
        action = record.action
        before = self.state
        if isinstance(action, Mark) or not action.expect.holds(before):
            return None
        self.state = apply_action(before, record)
        if before is None and self.state is not None:
            self.copied_id = uuid5(NAMESPACE_OID, f"copy of {self.state.record_id}")
            return replace(action, expect=NO_STREAM, starts=self.copied_id)
        if action.expect.record_id is not None:
            return replace(action, expect=replace(action.expect, record_id=self.copied_id))
        return action


def stored_actions(key: JournalKey, head: HeadRow, rows: Iterable[EventRow]) -> Iterator[ActionRecord]:
    """Yield actions that give a journal the state and the undeleted rows that it has in a store."""
    appends = [_append_of(key, list(group)) for _, group in groupby(rows, lambda row: row.place)]
    if delete_to := head.state.delete_to:
        delete = ActionRecord(key, head.place, head.updated_ms, Delete(to=delete_to))
        if appends:
            delete = replace(appends[0], action=delete.action)
        if not head.is_reset:
            yield replace(delete, action=_erased_append(head))
        yield delete
    yield from appends


def _erased_append(head: HeadRow) -> Append:
    """Stand in for the deleted events, so that readers know that they are missing."""
    last = head.state.delete_to
    events = [NewEvent(seq_nr=number) for number in sorted({SEQ_NR_MIN, last})]
    metadata = RecordMetadata(expire_after=None if head.expiry is None else head.expiry.after)
    return replace(new_append(events, last_seq_nr=0, metadata=metadata), erased_to=last)


def _append_of(key: JournalKey, rows: list[EventRow]) -> ActionRecord:
    first = rows[0]
    events = [NewEvent(row.event.payload, row.event.tags, row.seq_nr, row.event_id) for row in rows]
    writer = Writer(first.origin, first.version)
    append = new_append(events, last_seq_nr=0, metadata=first.metadata, headers=first.headers, writer=writer)
    return ActionRecord(key, first.place, first.timestamp_ms, append)
