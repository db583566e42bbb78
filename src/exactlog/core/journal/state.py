"""A journal's state, and the effect of each action on it.

| before | append first..last | delete to t | purge |
|---|---|---|---|
| no journal | last event `last`, deleted to first - 1 | reset: last event and deleted to are t | no journal |
| reset to r | last event `last`, deleted to first - 1 | reset to max(r, t) | no journal |
| last event s, deleted to d | last event max(s, last) | deleted to max(d, min(t, s)) | no journal |

- A delete affects only events that precede it in the log, and never restores an event.
- An incarnation uses each sequence number once. An event whose number is not above the last one is ignored, so the
  first in the log wins. This is called a *fork*.
- A journal that starts with a delete is *reset*: it exists at that number but has no events, so the next append may
  start at any number.
"""

from uuid import UUID

from msgspec import Struct
from msgspec.structs import replace

from exactlog.core.journal.keys import NOTHING_DELETED


class JournalState(Struct, frozen=True):
    """A journal's state after an action. Where a state is expected, None means that the journal does not exist.

    Attributes:
        seq_nr: the last sequence number.
        delete_to: events up to this number are deleted. 0 if no event is.
        is_reset: the journal started with a delete and has had no event since.
        record_id: the incarnation. None for journals that older versions of kafka-journal wrote.
    """

    seq_nr: int
    delete_to: int = NOTHING_DELETED
    is_reset: bool = False
    record_id: UUID | None = None


def append(state: JournalState | None, *, first: int, last: int, record_id: UUID | None) -> JournalState:
    """Return the state after events `first` to `last`. `record_id` is used if they create the journal."""
    if state is None:
        return JournalState(last, first - 1, record_id=record_id)
    if state.is_reset:
        return replace(state, seq_nr=last, delete_to=first - 1, is_reset=False)
    return state if last <= state.seq_nr else replace(state, seq_nr=last)


def delete(state: JournalState | None, *, to: int, record_id: UUID) -> JournalState:
    """Return the state after a delete up to `to`. `record_id` is used if the delete creates the journal."""
    if state is None:
        return JournalState(to, to, is_reset=True, record_id=record_id)
    if state.is_reset:
        to = max(to, state.seq_nr)
        return replace(state, seq_nr=to, delete_to=to)
    return replace(state, delete_to=max(state.delete_to, min(to, state.seq_nr)))


def next_free_seq_nr(state: JournalState | None) -> int:
    """Return the lowest sequence number that the next event may have."""
    return 1 if state is None or state.is_reset else state.seq_nr + 1
