"""The rules by which a leader decides which followers belong in the in-sync set."""

from collections.abc import Mapping

from msgspec import Struct

from exactlog.core.cluster.cluster_state_format import ClusterState
from exactlog.core.cluster.member import MemberState
from exactlog.core.cluster.progress import Progress, ProgressState
from exactlog.core.cluster.timing import Timing


class SetReview(Struct, frozen=True, kw_only=True):
    """A leader's view of its followers at one moment. Times are monotonic seconds.

    Attributes:
        progress: by directory id. It must have an entry, or a default, for every member.
        began_at: when the leadership began.
        appended_at: when the last entry was appended.
        has_files_in_doubt: whether the leader's inherited entry may or may not have been applied.
    """

    state: MemberState
    progress: Mapping[str, Progress]
    timing: Timing
    now: float
    began_at: float
    appended_at: float
    has_files_in_doubt: bool

    def next_state(self, cluster: ClusterState) -> MemberState:
        """Advance the next change of the set. Return `state` itself if there is none."""
        state = self.state
        adding = state.leadership.adding
        if adding is not None and (cluster.member(adding) is None or self._should_leave(adding)):
            state = state.abandon_add()
        for follower in sorted(self._followers, key=self._can_sync):  # first those that block commits
            if self._should_leave(follower):
                state = state.propose_remove(follower)
        for member in cluster.members:
            if self.is_fit(member.directory_id):
                state = state.begin_add(member.directory_id)
        return state.propose_add()

    def dropped_for_silence(self, next_state: MemberState) -> list[str]:
        """Return the followers that `next_state` proposes to remove, and that have stopped returning heartbeats."""
        proposed = next_state.leadership.proposed
        if proposed is None or self.state.leadership.proposed is not None:
            return []
        return [each for each in self._followers if each not in proposed and not self.is_alive(self.progress[each])]

    @property
    def has_second_opinion(self) -> bool:
        """Whether some follower has the leader's manifest."""
        return any(each.agrees for each in self.progress.values())

    @property
    def is_blocked(self) -> bool:
        """Whether commits wait for a follower that cannot leave the set until another one joins."""
        is_minimal = len(self.state.leadership.in_sync) <= self.state.min_in_sync
        return is_minimal and not all(map(self._can_sync, self._followers))

    def is_alive(self, progress: Progress) -> bool:
        """Return whether a follower has recently returned a heartbeat."""
        return self.now - progress.responded_at < self.timing.lease_s

    def is_overdue(self, follower: str) -> bool:
        """Return whether a follower has had `lag_s` to sync the last entry, and has not done so."""
        is_behind = self.state.leadership.synced_by(follower) < self.state.last
        return is_behind and self.now - self.appended_at >= self.timing.lag_s

    def is_fit(self, follower: str) -> bool:
        """Return whether a follower may join the set, or take over if it is in the set."""
        progress = self.progress[follower]
        is_ready = progress.state is ProgressState.REPLICATING or (progress.is_caught_up and self._is_excused(progress))
        return is_ready and self.is_alive(progress) and not self._should_leave(follower)

    def why_unfit(self, follower: str) -> str | None:
        """Explain why a follower cannot take over, or return None if it can."""
        if self.is_fit(follower):
            return None
        progress = self.progress[follower]
        reasons = (
            (progress.has_hung_up or not self.is_alive(progress), "it does not respond to the leader"),
            (progress.condition == "checking", "it is still checking its files"),
            (progress.condition != "ok", f"its condition is {progress.condition}"),
            (self._stops_producers(progress), "its disk is full"),
            (not progress.is_caught_up, "it has not caught up with the leader"),
            (progress.state is ProgressState.VERIFYING, "its files have not been compared with the leader's yet"),
        )
        return next((reason for applies, reason in reasons if applies), "it is late with a write")

    @property
    def _followers(self) -> list[str]:
        return sorted(self.state.leadership.in_sync - {self.state.directory_id})

    def _can_sync(self, follower: str) -> bool:
        progress = self.progress[follower]
        is_silent = self.now - max(progress.responded_at, self.began_at) >= self.timing.lease_s
        return not (is_silent or progress.has_hung_up or self.is_overdue(follower))

    def _should_leave(self, follower: str) -> bool:
        progress = self.progress[follower]
        if progress.agrees is False and not progress.has_hung_up:  # either of the two may be wrong
            return self.has_second_opinion
        is_unfit = progress.condition not in ("ok", "checking") and not self._is_excused(progress)
        needs_copy = progress.state is ProgressState.COPYING
        return is_unfit or needs_copy or self._stops_producers(progress) or not self._can_sync(follower)

    def _stops_producers(self, progress: Progress) -> bool:
        """Return whether a follower's full disk is a reason to do without it.

        It is not if the leader's disk is full too. Nor is it if nothing commits without this follower, because
        consumers and the deletions that free space need commits.
        """
        is_leader_full = self.progress[self.state.directory_id].is_disk_full
        return progress.is_disk_full and not is_leader_full and not self.is_blocked

    def _is_excused(self, progress: Progress) -> bool:
        """Return whether a follower may be in the set although its files are incomplete.

        The files that it lacks may be those that the leader's inherited entry changes, and that entry may need it.
        Or only a member that is down has them, and all other partitions would wait for that member too.
        """
        health = progress.health
        if health is None or not health.is_waiting:
            return False
        is_only_damaged = health.condition == "repairing" and progress.agrees is True
        return self.has_files_in_doubt or (is_only_damaged and self.is_blocked)
