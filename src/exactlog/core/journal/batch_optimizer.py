"""Merges the actions of one journal into the fewest batches that have the same effect.

- Marks are dropped.
- Everything before the last unconditional purge is dropped.
- Consecutive appends become one batch.
- A delete is dropped if a later one reaches as far. Consecutive deletes become one batch.
- An append that a later delete covers entirely is dropped, unless it is the last one before that delete. The head row
  takes its last sequence number from that append.
- An action with an expectation is a batch of its own, because only the head row shows whether it takes effect. Nothing
  is merged across it, and it causes nothing to be dropped.

A batch keeps the facts about dropped actions that affect the result (see `batches.py`).
"""

from collections.abc import Iterable, Iterator, Sequence
from itertools import groupby
from typing import NamedTuple

from exactlog.core.journal.actions import ActionRecord, Append, Delete, Mark, Purge
from exactlog.core.journal.batches import AppendBatch, Batch, DeleteBatch, PurgeBatch


class _Change(NamedTuple):
    """An action other than a mark, with its record."""

    record: ActionRecord
    action: Append | Delete | Purge

    @property
    def is_unconditional(self) -> bool:
        return self.action.expect.is_any


class _LaterDelete:
    """A delete after the action being examined, and the highest number appended between the two."""

    __slots__ = ("appended_to", "to")

    def __init__(self, to: int) -> None:
        self.to = to
        self.appended_to = 0


def optimize_actions(records: Iterable[ActionRecord]) -> tuple[Batch, ...]:
    """Return the batches for actions of one journal, which must be in log order."""
    changes = [_Change(record, record.action) for record in records if not isinstance(record.action, Mark)]
    if len(changes) == 1:  # the usual case when a poll has many journals
        return (_single(changes[0]),)
    purges = [at for at, change in enumerate(changes) if isinstance(change.action, Purge) and change.is_unconditional]
    batches: list[Batch] = []
    if purges:
        before, changes = changes[: purges[-1] + 1], changes[purges[-1] + 1 :]
        dropped_to = max(
            (change.action.range.last for change in before if isinstance(change.action, Append)), default=0
        )
        batches.append(PurgeBatch(offset=before[-1].record.offset, dropped_to=dropped_to))
    for is_unconditional, section in groupby(changes, lambda change: change.is_unconditional):
        section_changes = list(section)
        batches.extend(_merged(section_changes) if is_unconditional else map(_single, section_changes))
    return tuple(batches)


def _single(change: _Change) -> Batch:
    record, action = change
    match action:
        case Append():
            return _appends([change], first_offset=record.offset, first_seq_nr=action.range.first)
        case Delete():
            return _deletes([change], first_offset=record.offset)
        case Purge():
            return PurgeBatch(offset=record.offset, expect=action.expect)


def _merged(section: Sequence[_Change]) -> Iterator[Batch]:
    """Yield the batches for a run of unconditional appends and deletes. Each records where the run starts."""
    first_offset = section[0].record.offset
    first_seq_nr = next((change.action.range.first for change in section if isinstance(change.action, Append)), 0)
    for is_append, changes in groupby(_effective(section), lambda change: isinstance(change.action, Append)):
        if is_append:
            yield _appends(list(changes), first_offset=first_offset, first_seq_nr=first_seq_nr)
        else:
            yield _deletes(list(changes), first_offset=first_offset)


def _effective(section: Sequence[_Change]) -> list[_Change]:
    """Return the changes that affect the final state, found by scanning from newest to oldest."""
    effective: list[_Change] = []
    deletes: list[_LaterDelete] = []  # each reaches further than those after it in the log
    for change in reversed(section):
        if isinstance(change.action, Append):
            last = change.action.range.last
            covering = next((delete for delete in deletes if delete.to >= last), None)
            if covering is not None and covering.appended_to >= last:
                continue
            for delete in deletes:
                delete.appended_to = max(delete.appended_to, last)
        else:
            to = _delete_to(change)
            if deletes and deletes[-1].to >= to:
                continue
            deletes.append(_LaterDelete(to))
        effective.append(change)
    effective.reverse()
    return effective


def _appends(changes: Sequence[_Change], *, first_offset: int, first_seq_nr: int) -> AppendBatch:
    return AppendBatch(
        records=tuple(change.record for change in changes),
        offset=changes[-1].record.offset,
        first_offset=first_offset,
        first_seq_nr=first_seq_nr,
        expect=changes[-1].action.expect,
    )


def _deletes(changes: Sequence[_Change], *, first_offset: int) -> DeleteBatch:
    """Merge consecutive deletes. Of several that reach equally far, `max` selects the first."""
    furthest = max(changes, key=_delete_to)
    last = changes[-1]
    assert isinstance(last.action, Delete)
    return DeleteBatch(
        to=_delete_to(furthest),
        to_offset=furthest.record.offset,
        offset=last.record.offset,
        first_offset=first_offset,
        origin=last.action.origin,
        starts=last.action.starts,
        expect=last.action.expect,
    )


def _delete_to(change: _Change) -> int:
    assert isinstance(change.action, Delete)
    return change.action.to
