"""Applies actions one at a time. This is the reference that the optimized folds are tested against."""

from uuid import UUID

from exactlog.core.journal import state as states
from exactlog.core.journal.actions import ActionRecord, Append, Delete, Mark, Purge
from exactlog.core.journal.keys import record_id_of
from exactlog.core.journal.state import JournalState
from exactlog.core.model.ids import TopicPartition


def apply_action(state: JournalState | None, record: ActionRecord) -> JournalState | None:
    """Return a journal's state after an action. If the action is ignored, return the same object."""
    match record.action:
        case Mark():
            return state
        case Append(expect=expect) | Delete(expect=expect) | Purge(expect=expect) if not expect.holds(state):
            return state
        case Append(range=numbers):
            record_id = incarnation_started_by(record) if state is None else None  # it is slow to compute
            return states.append(state, first=numbers.first, last=numbers.last, record_id=record_id)
        case Delete(to=to):
            return states.delete(state, to=to, record_id=incarnation_started_by(record))
        case Purge():
            return None


def incarnation_started_by(record: ActionRecord) -> UUID:
    """Return the record id that a journal gets if this action creates it."""
    if isinstance(record.action, Append | Delete) and record.action.starts is not None:
        return record.action.starts
    return record_id_of(TopicPartition(record.key.topic, record.place.partition), record.offset)
