"""Splits a poll at conditional purges, where a replicator must move its pointer before it continues.

A purge deletes the head row, which is what makes replayed actions harmless. If earlier actions are replayed after a
crash, they recreate the journal from the middle, as a new incarnation. A replayed unconditional purge then removes it
again. A conditional purge does not, because it names the original incarnation.

So a conditional purge is applied only after the pointer has passed all earlier actions of its journal, which then
cannot be replayed. If a quarantined record holds the pointer back, the purge and the journal's later actions wait.
"""

from collections.abc import Iterable

from exactlog.core.journal.actions import ActionRecord, Mark, Purge


def is_conditional_purge(record: ActionRecord) -> bool:
    """Return whether an action is a purge with an expectation."""
    return isinstance(record.action, Purge) and not record.action.expect.is_any


def cut_at_purges(records: Iterable[ActionRecord]) -> tuple[tuple[ActionRecord, ...], ...]:
    """Split a partition's actions into groups in which a conditional purge is the first action of its journal.

    The replicator moves the pointer to the start of a group that has such a purge. Most polls form a single group.
    """
    groups: list[list[ActionRecord]] = [[]]
    changed: set[str] = set()
    for record in records:
        if isinstance(record.action, Mark):
            continue
        if is_conditional_purge(record) and record.key.id in changed:
            groups.append([])
            changed.clear()
        groups[-1].append(record)
        changed.add(record.key.id)
    return tuple(tuple(group) for group in groups if group)
