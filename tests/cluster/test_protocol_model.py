"""The replication protocol keeps its invariants in every reachable state, and the search detects broken variants."""

import pytest
from msgspec.structs import replace

from exactlog.core.cluster.member import MemberState
from tests.cluster.model import Budget, Model, ViolationError, search, walk

LONG_WALK = Budget(epochs=12, entries=60, set_changes=30, failures=10)


class StopsAwaitingBeforeTheStateIsWritten(MemberState, frozen=True):
    @property
    def awaited(self):
        proposed = self.leadership.proposed
        return super().awaited if proposed is None else proposed


class AddsWithoutAwaiting(MemberState, frozen=True):
    @property
    def awaited(self):
        return self.leadership.in_sync


class TrustsAReadAfterATimeout(MemberState, frozen=True):
    def observe(self, cluster, revision):
        state = super().observe(cluster, revision)
        return state if state.leading is None else replace(state, leading=replace(state.leading, proposed=None))


class ForgetsTheEpochAtARestart(MemberState, frozen=True):
    def restart(self, *, stored_epoch, last, applied):
        return super().restart(stored_epoch=min(stored_epoch, 0), last=last, applied=applied)


class AcceptsALowerEpoch(MemberState, frozen=True):
    def may_follow(self, _epoch):
        return True


class AppliesOnReceipt(MemberState, frozen=True):
    def on_entries(self, *, last, leader_committed):
        return super().on_entries(last=last, leader_committed=max(last, leader_committed))


class ResumesAnEpoch(MemberState, frozen=True):
    def takeover(self, cluster):
        return cluster if cluster.leader == self.directory_id else super().takeover(cluster)


class ServesBeforeTheSetHasItsLastEntry(MemberState, frozen=True):
    def lead(self, cluster, revision):
        return replace(super().lead(cluster, revision), committed=self.last)


class ShrinksBelowTheMinimum(MemberState, frozen=True):
    def propose_remove(self, directory_id):
        return replace(MemberState.propose_remove(replace(self, min_in_sync=1), directory_id), min_in_sync=2)


class TakesOverFromOutsideTheSet(MemberState, frozen=True):
    def takeover(self, cluster):
        return super().takeover(replace(cluster, in_sync=tuple(sorted({*cluster.in_sync, self.directory_id}))))


class DropsTheLastEntryAtAStart(MemberState, frozen=True):
    def restart(self, *, stored_epoch, last, applied):
        return super().restart(stored_epoch=stored_epoch, last=max(last - 1, applied), applied=applied)


NO_SET_CHANGES = Budget(set_changes=0)
NO_FAILURES = Budget(failures=0)
ONE_EPOCH = Budget(epochs=1, entries=1, failures=0)
MUTANTS = {
    "stops awaiting before the state is written": (Model(StopsAwaitingBeforeTheStateIsWritten), ONE_EPOCH),
    "adds without awaiting": (Model(AddsWithoutAwaiting), ONE_EPOCH),
    "trusts a read after a timeout": (Model(TrustsAReadAfterATimeout), ONE_EPOCH),
    "forgets the epoch at a restart": (Model(ForgetsTheEpochAtARestart), NO_SET_CHANGES),
    "accepts a lower epoch": (Model(AcceptsALowerEpoch), NO_FAILURES),
    "applies on receipt": (Model(AppliesOnReceipt), ONE_EPOCH),
    "has node ids in the set": (Model(keeps_id_of_lost_disk=True), NO_SET_CHANGES),
    "resumes an epoch": (Model(ResumesAnEpoch), NO_SET_CHANGES),
    "serves before the set has its last entry": (Model(ServesBeforeTheSetHasItsLastEntry), NO_SET_CHANGES),
    "shrinks below the minimum": (Model(ShrinksBelowTheMinimum), Budget(epochs=1, entries=0)),
    "takes over from outside the set": (Model(TakesOverFromOutsideTheSet), NO_SET_CHANGES),
    "drops the last entry at a start": (Model(DropsTheLastEntryAtAStart), NO_SET_CHANGES),
}


@pytest.mark.parametrize("mutant", MUTANTS)
def test_search_detects_a_broken_protocol(mutant):
    with pytest.raises(ViolationError):
        search(*MUTANTS[mutant])


@pytest.mark.slow
@pytest.mark.parametrize("budget", [NO_SET_CHANGES, ONE_EPOCH], ids=["no set changes", "one epoch"])
def test_invariants_hold_in_every_state_of_a_small_world(budget):
    assert search(Model(), budget) > 100


@pytest.mark.slow
@pytest.mark.timeout(900)
@pytest.mark.parametrize(
    "budget", [NO_FAILURES, Budget(entries=1, set_changes=1)], ids=["two entries and set changes", "with a failure"]
)
def test_invariants_hold_in_every_state_with_two_epochs_and_set_changes(budget):
    assert search(Model(), budget) > 50_000


@pytest.mark.parametrize("seeds", [range(5), pytest.param(range(5, 1000), marks=pytest.mark.long)], ids=["few", "many"])
def test_invariants_hold_on_long_random_walks(seeds):
    worlds = [walk(Model(), LONG_WALK, seed=seed, steps=300)[1] for seed in seeds]
    assert max(len(world.committed) for world in worlds) > 5


def test_walk_with_the_same_seed_takes_the_same_steps():
    assert walk(Model(), LONG_WALK, seed=7, steps=100) == walk(Model(), LONG_WALK, seed=7, steps=100)
