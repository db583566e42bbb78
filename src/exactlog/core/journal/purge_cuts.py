"""Splits a poll at purges, where a replicator must move its pointer before it continues.

A purge deletes the head row, which is what shows that the journal's earlier actions are applied. Without the row, a
replicator after a crash or a reader would evaluate them again, as if the journal had not existed. An append that
failed could then start a new incarnation, which a conditional purge does not remove.

So a purge is applied only after the pointer has passed all earlier actions of its journal. If a quarantined record
holds the pointer back, a conditional purge and the journal's later actions wait. An unconditional one does not, because
it removes any incarnation.
"""

from collections.abc import Iterable

from exactlog.core.journal.actions import ActionRecord, Mark, Purge


def is_conditional_purge(record: ActionRecord) -> bool:
    """Return whether an action is a purge with an expectation."""
    return isinstance(record.action, Purge) and not record.action.expect.is_any


def cut_at_purges(records: Iterable[ActionRecord]) -> tuple[tuple[ActionRecord, ...], ...]:
    """Split a partition's actions into groups in which a purge is the first action of its journal.

    The replicator moves the pointer to the start of a group that has a purge. Most polls form a single group.
    """
    groups: list[list[ActionRecord]] = [[]]
    changed: set[str] = set()
    for record in records:
        if isinstance(record.action, Mark):
            continue
        if isinstance(record.action, Purge) and record.key.id in changed:
            groups.append([])
            changed.clear()
        groups[-1].append(record)
        changed.add(record.key.id)
    return tuple(tuple(group) for group in groups if group)
