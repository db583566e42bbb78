"""One member's part in the replication protocol, as an immutable state machine.

The scheme is primary-backup with an external configuration store, as in PacificA. The leader appends one entry at a
time. An entry is committed when every *awaited* directory has synced it. The awaited directories are the in-sync set of
the cluster state, plus any directory that may enter the set. Only a member of the set may take over.

Invariants:

1. Every committed entry is synced in every directory of the in-sync set.
2. Only committed entries are applied to a data directory.
3. Only a member's last entry can be uncommitted. Only that one is ever dropped, and only when a leader says so.
4. An epoch has one leader, in one run of one process. A member never accepts a lower epoch than it has stored.

The machine has no clock. Timeouts decide when the caller tries a transition, never whether the transition is safe.
"""

from enum import Enum, auto
from typing import Self

from msgspec import Struct
from msgspec.structs import replace

from exactlog.core.cluster.cluster_state_format import ClusterState, Position
from exactlog.core.model.errors import InvariantError


class Tail(Struct, frozen=True):
    """A follower's last entry. Sequence 0 means that the follower has no data."""

    sequence: int
    epoch: int
    is_committed: bool

    def reaches(self, position: Position | None) -> bool:
        """Return whether a log with this tail holds a committed entry."""
        return position is None or (self.sequence >= position.sequence and self.epoch >= position.epoch)


class Verdict(Enum):
    """The result of comparing a follower's tail with the leader's log."""

    RESUME = auto()
    """The leader has the same entry, and sends the following ones."""
    DROP = auto()
    """The entry was never committed, and the follower must drop it."""
    COPY = auto()
    """The leader's log does not reach back that far, so the follower needs a copy of the directory."""
    LOST = auto()
    """The leader lacks a committed entry. It has lost data, or the follower has another history."""


class Leadership(Struct, frozen=True):
    """The state that only a leader has.

    Attributes:
        revision: the revision of the newest cluster state that the leader has seen.
        in_sync: the set in that cluster state.
        synced: pairs of a directory id and the last entry that it has synced, sorted.
        adding: the directory that is about to be added to the set, if any.
        adding_from: the last entry when the leader began to await `adding`.
        proposed: the set of a compare-and-set whose outcome is not known yet.
    """

    revision: int
    in_sync: frozenset[str]
    synced: tuple[tuple[str, int], ...]
    adding: str | None = None
    adding_from: int = 0
    proposed: frozenset[str] | None = None

    def synced_by(self, directory_id: str) -> int:
        """Return the last entry that a directory is known to have synced, or 0."""
        return dict(self.synced).get(directory_id, 0)

    @property
    def is_changing(self) -> bool:
        """Whether a change of the set is under way. Only one runs at a time."""
        return self.adding is not None or self.proposed is not None


class MemberState(Struct, frozen=True, kw_only=True):
    """A member's state. Every transition returns a new one.

    Attributes:
        epoch: the highest epoch accepted. The caller must store it durably before acting in that epoch.
        last: the sequence number of the last entry.
        committed: the last entry that is known to be committed, and so may be applied.
        leading: None unless this member leads `epoch`.
    """

    directory_id: str
    min_in_sync: int
    epoch: int = 0
    last: int = 0
    committed: int = 0
    leading: Leadership | None = None

    def restart(self, *, stored_epoch: int, last: int, applied: int) -> Self:
        """Return the state after a startup. The last entry is in doubt unless it is known to have been applied."""
        return replace(self, epoch=stored_epoch, last=last, committed=max(applied, last - 1), leading=None)

    # --- following ---

    def may_follow(self, epoch: int) -> bool:
        """Return whether the leader of `epoch` may be followed."""
        return epoch >= self.epoch

    def follow(self, epoch: int) -> Self:
        """Accept an epoch that `may_follow` allows, and give up any leadership."""
        return replace(self, epoch=epoch, leading=None)

    def on_entries(self, *, last: int, leader_committed: int) -> Self:
        """Record that the leader's entries up to `last` are synced. An entry proves that its predecessor committed."""
        return replace(self, last=last, committed=max(self.committed, last - 1, min(last, leader_committed)))

    def drop_last(self) -> Self:
        """Drop the last entry, after the leader's verdict `DROP`."""
        if self.committed >= self.last:
            raise InvariantError(f"entry {self.last} is committed and cannot be dropped")
        return replace(self, last=self.last - 1)

    # --- taking over ---

    def takeover(self, cluster: ClusterState) -> ClusterState | None:
        """Return the cluster state that would make this member the leader, or None if it may not lead.

        The previous leader leaves the set if the minimum allows, so that commits need not wait for it.
        """
        if self.directory_id not in cluster.in_sync or cluster.epoch < self.epoch:
            return None
        in_sync = cluster.in_sync
        if cluster.leader != self.directory_id and len(in_sync) > self.min_in_sync:
            in_sync = tuple(each for each in in_sync if each != cluster.leader)
        return replace(cluster, epoch=cluster.epoch + 1, leader=self.directory_id, successor=None, in_sync=in_sync)

    def handover(self, cluster: ClusterState, successor: str, *, is_leaving: bool) -> ClusterState | None:
        """Return the state that lets `successor` take over immediately, or None if this member cannot hand over.

        The member must have given up its leadership, because the state tells the followers that its lease is over.

        Args:
            is_leaving: whether it is shutting down. It then leaves the set if the minimum allows.
        """
        is_own = (cluster.epoch, cluster.leader) == (self.epoch, self.directory_id)
        if self.leading is not None or not is_own or successor not in cluster.in_sync:
            return None
        in_sync = cluster.in_sync
        if is_leaving and len(in_sync) > self.min_in_sync:
            in_sync = tuple(each for each in in_sync if each != self.directory_id)
        return replace(cluster, leader=None, successor=successor, in_sync=in_sync)

    def lead(self, cluster: ClusterState, revision: int) -> Self:
        """Become the leader, after the state from `takeover` was written with a clear success.

        The last entry stays in doubt until every awaited directory has it.
        """
        leading = Leadership(revision, frozenset(cluster.in_sync), ((self.directory_id, self.last),))
        return replace(self._with(leading), epoch=cluster.epoch)

    # --- leading ---

    @property
    def leadership(self) -> Leadership:
        """`leading`, for a caller that knows this member leads."""
        if self.leading is None:
            raise InvariantError("this member is not the leader")
        return self.leading

    @property
    def awaited(self) -> frozenset[str]:
        """The directories that must sync an entry. They cover every set that the state holds or may come to hold."""
        leading = self.leadership
        return leading.in_sync.union(leading.proposed or (), () if leading.adding is None else (leading.adding,))

    def append(self) -> Self:
        """Start the next entry. The leader reports its own sync with `on_synced`, like any other."""
        if self.leading is None or self.committed != self.last:
            raise InvariantError(f"cannot append after entry {self.last}: it is in doubt, or this is not the leader")
        return replace(self, last=self.last + 1)

    def adopt(self) -> Self:
        """Record that a new leader has synced a follower's last entry after its own. That entry is in doubt."""
        state = self.on_entries(last=self.last + 1, leader_committed=self.committed)
        return state.on_synced(self.directory_id, state.last)

    def on_synced(self, directory_id: str, sequence: int) -> Self:
        """Record that a directory has synced this leader's entries up to `sequence`."""
        leading = self.leadership
        synced = {**dict(leading.synced), directory_id: sequence}
        return self._with(replace(leading, synced=tuple(sorted(synced.items()))))

    def reconcile(self, tail: Tail, own_epoch: int | None) -> Verdict:
        """Compare a follower's tail with this leader's log.

        Args:
            own_epoch: the epoch of the leader's entry with the tail's sequence number, or None if it has none.
        """
        if tail.sequence == 0 or (own_epoch is None and tail.sequence <= self.last):
            return Verdict.COPY
        if own_epoch == tail.epoch:
            return Verdict.RESUME
        return Verdict.LOST if tail.is_committed or tail.sequence > self.last + 1 else Verdict.DROP

    def observe(self, cluster: ClusterState, revision: int) -> Self:
        """Update a leader with a cluster state that it has read or written.

        An unchanged revision settles nothing, because a write that timed out can still be applied later.
        """
        leading = self.leadership
        if cluster.epoch > self.epoch:
            return replace(self, leading=None)
        if revision <= leading.revision:
            return self
        in_sync = frozenset(cluster.in_sync)
        adding = None if leading.adding in in_sync else leading.adding
        return self._with(replace(leading, revision=revision, in_sync=in_sync, adding=adding, proposed=None))

    # --- changing the set; each method returns the state unchanged if its step is not allowed ---

    def begin_add(self, directory_id: str) -> Self:
        """Begin to await a directory, so that no later entry commits without it."""
        leading = self.leadership
        if leading.is_changing or directory_id in leading.in_sync:
            return self
        return self._with(replace(leading, adding=directory_id, adding_from=self.last))

    def propose_add(self) -> Self:
        """Propose the larger set, once the directory has every entry that could commit without it."""
        leading = self.leadership
        adding = leading.adding
        if adding is None or leading.proposed is not None or leading.synced_by(adding) < leading.adding_from:
            return self
        return self._with(replace(leading, proposed=leading.in_sync | {adding}))

    def abandon_add(self) -> Self:
        """Stop adding a directory. If it has been proposed, it stays awaited until the outcome is known."""
        return self._with(replace(self.leadership, adding=None, adding_from=0))

    def propose_remove(self, directory_id: str) -> Self:
        """Propose the set without a follower. The follower stays awaited until the cluster state has changed."""
        leading = self.leadership
        is_follower = directory_id in leading.in_sync and directory_id != self.directory_id
        if leading.is_changing or not is_follower or len(leading.in_sync) <= self.min_in_sync:
            return self
        return self._with(replace(leading, proposed=leading.in_sync - {directory_id}))

    def _with(self, leading: Leadership) -> Self:
        """Replace the leadership, and commit the last entry if every awaited directory now has it."""
        state = replace(self, leading=leading)
        if all(leading.synced_by(each) >= self.last for each in state.awaited):
            return replace(state, committed=self.last)
        return state
