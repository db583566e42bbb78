"""A load gives the same state with and without snapshots."""

from dataclasses import dataclass
from functools import partial, reduce
from operator import add, sub

import pytest


def weighted(state, event, factor=1):
    return state + factor * event


def closure(rates):
    return lambda state, event: state + rates["eur"] * event


@dataclass
class Scale:
    factor: int

    def evolve(self, state, event):
        return state + self.factor * event


FOLDS = {
    "functions": [(int, add), (int, sub)],
    "initial states": [(int, add), (lambda: 100, add)],
    "lambdas": [(int, lambda state, _: state + 1), (int, lambda state, _: state + 2)],
    "partials": [(int, partial(weighted)), (int, partial(weighted, factor=2))],
    "closures": [(int, closure({"eur": 1})), (int, closure({"eur": 2}))],
    "methods": [(int, Scale(1).evolve), (int, Scale(2).evolve)],
}


async def load(journal, initial, evolve, revision=None):
    async with journal.for_writing(initial, evolve, revision=revision) as entity:
        return entity.state


@pytest.mark.parametrize("folds", FOLDS.values(), ids=FOLDS)
async def test_each_fold_gets_its_own_state_also_after_a_delete(journal, folds):
    for fold in folds:
        await journal.update(*fold, lambda _: [5], snapshot_every=1)
    expected = [reduce(evolve, [5, 5], initial()) for initial, evolve in folds]
    assert [await load(journal, *fold) for fold in folds] == expected
    await journal.delete(1)
    assert [await load(journal, *fold) for fold in folds] == expected


async def test_renamed_fold_uses_the_snapshot_of_deleted_events(journal):
    await journal.update(int, add, lambda _: [2, 3], snapshot_every=1)
    await journal.delete(1)
    assert await load(journal, int, weighted) == 5


async def test_snapshot_is_used_and_lacks_what_decide_did_to_the_state(journal):
    def evolve(items, event):
        calls.append(event)
        return [*items, event]

    def decide(items):
        items.append("draft")
        return ["lamp"]

    calls = []
    await journal.update(list, evolve, decide, snapshot_every=1)
    calls.clear()
    assert await load(journal, list, evolve) == ["lamp"]
    assert calls == []


async def test_fold_that_always_differs_keeps_a_limited_number_of_snapshots(journal):
    for factor in range(10):
        await journal.update(int, Scale(factor).evolve, lambda _: [1], snapshot_every=1)
    assert await journal.latest_snapshot(to_seq=1) is None


@pytest.mark.parametrize("revisions", [(None, None), (1, 2)])
@pytest.mark.parametrize("folds", FOLDS.values(), ids=FOLDS)
async def test_manual_snapshot_serves_only_the_fold_that_gave_its_state(journal, folds, revisions):
    await journal.append([5])
    states = [await load(journal, *fold, revision) for fold, revision in zip(folds, revisions, strict=True)]
    await journal.snapshot(states[0], seq_nr=1)
    assert await load(journal, *folds[1], revisions[1]) == states[1]
    await journal.delete(1)
    assert await load(journal, *folds[0], revisions[0]) == states[0]


async def test_replacing_or_borrowing_the_snapshot_of_another_fold_warns(journal, caplog):
    await journal.append([5])
    for evolve in (add, add, sub):
        await journal.snapshot(await load(journal, int, evolve), seq_nr=1)
    assert caplog.text.count("this snapshot replaces") == 1
    await journal.delete(1)
    await load(journal, int, add)
    assert "another fold's snapshot" in caplog.text


@pytest.mark.parametrize("snapshot_every", [1, None])
@pytest.mark.parametrize(("variants", "warnings"), [(3, 0), (12, 1)])
async def test_fold_that_always_differs_gets_one_warning(journal, caplog, snapshot_every, variants, warnings):
    for count in range(12):
        evolve = Scale(count % variants).evolve
        entity = await journal.update(int, evolve, lambda _: [1], snapshot_every=snapshot_every)
        if snapshot_every is None:
            await journal.snapshot(entity.state, seq_nr=entity.seq_nr)
    assert caplog.text.count("Scale.evolve cannot use its snapshots") == warnings
