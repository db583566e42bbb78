"""`snapshot_every` removes only the snapshots that its new one replaces."""

import asyncio
from dataclasses import dataclass
from operator import add

import pytest

from exactlog.journal import Journals


@dataclass
class Known:
    count: int


async def numbers(journal):
    found = [await journal.latest_snapshot(to_seq=number, include_outdated=True) for number in range(1, 10)]
    return sorted({snapshot.seq_nr for snapshot in found if snapshot})


def count(journal, **options):
    return journal.update(int, add, lambda _: [1], snapshot_every=1, **options)


async def test_manual_snapshots_and_those_of_other_folds_and_revisions_stay(journal):
    await count(journal)
    await journal.append([1])
    await journal.snapshot(2, seq_nr=2)
    await count(journal, revision=2)
    await journal.update(list, lambda state, event: [*state, event], lambda _: [1], snapshot_every=1)
    await count(journal)
    await count(journal)
    assert await numbers(journal) == [2, 3, 4, 6]


async def test_writer_that_lacks_an_event_class_keeps_the_complete_snapshot(log_url, topic):
    async with Journals.open(log_url, events=[Known]) as journals:
        journal = journals[topic, "a"]
        for _ in range(3):
            await journal.update(int, lambda state, _: state + 1, lambda _: [Known(1)], snapshot_every=1)
            await journal.append([{"type": "Newer"}])
        assert await numbers(journal) == [1, 5]


@pytest.mark.parametrize(("has_deleted", "kept"), [(False, [1, 5]), (True, [1, 2, 3, 4, 5])])
async def test_writer_without_classes_keeps_a_snapshot_for_each_type_only_after_a_delete(
    log_url, topic, has_deleted, kept
):
    async with Journals.open(log_url, store="memory:") as journals:
        journal = journals[topic, "a"]
        for event in [0, *({"type": name} for name in "abcd")]:
            await journal.update(int, lambda state, _: state + 1, lambda _, event=event: [event], snapshot_every=1)
            if has_deleted:
                await journal.delete(1)
        assert await numbers(journal) == kept


@pytest.mark.parametrize("allow_deleted", [False, True])
async def test_load_survives_the_replacement_of_its_snapshot(journal, store, monkeypatch, allow_deleted):
    async def after_another_update(*arguments, **options):
        monkeypatch.undo()
        await count(journal)
        return await store.latest_snapshot(*arguments, **options)

    await count(journal)
    await journal.delete(1)
    monkeypatch.setattr(store, "latest_snapshot", after_another_update)
    async with journal.for_writing(int, add, allow_deleted=allow_deleted) as entity:
        assert entity.state == 2


async def test_manual_snapshot_that_replaces_an_automatic_one_during_the_pruning_stays(journal, store, monkeypatch):
    async def after_a_manual_snapshot(*arguments, **options):
        monkeypatch.undo()
        await asyncio.sleep(0.002)  # a snapshot's time is in milliseconds
        await journal.snapshot(1, seq_nr=1)
        await store.delete_snapshots(*arguments, **options)

    await count(journal)
    monkeypatch.setattr(store, "delete_snapshots", after_a_manual_snapshot)
    await count(journal)
    assert await numbers(journal) == [1, 2]
