"""Decides with which membership a processor may commit, and when its consumer must be replaced.

Apache Kafka checks a commit's member id and generation, but not whether the member owns the partitions. That would be
enough if a consumer joined a new generation only after it had served its rebalance callbacks. But librdkafka also joins
in the background whenever a subscribed topic changes, even while a callback is queued or running. The consumer then
has a valid generation, and records of a partition that another member already reads.

Each rebalance protocol needs its own rule against that, so each has a class here.

A group with both protocols moves partitions sooner, so a worker with `cooperative-sticky` describes its group before it
commits during a rebalance, or long after its last poll.

The generation comes from librdkafka's group metadata. If a later librdkafka changes that format, the output stays
exact. A cooperative revocation then repeats its uncommitted calls, and a worker that ignores rebalances recovers only
after `max.poll.interval.ms`.
"""

import struct
from math import inf
from time import monotonic
from typing import Any, Final, Protocol

from exactlog.eos.runtime.admin import GroupPhase

# ruff: noqa: ANN401  confluent-kafka's objects

_METADATA_PREFIX: Final = b"CGMDv2:"
_GENERATION: Final = struct.Struct("=i")
"""It follows the prefix in librdkafka's group metadata. confluent-kafka has no accessor for it."""
_UNPOLLED_S_MAX: Final = 0.3
"""A move within one generation takes two changes of the group, one of a topic, and two joins, all after the last poll.
A commit that follows its poll this closely is not checked for that, so a quick handler causes no further request."""


class GroupProbe(Protocol):
    """Requests the facts that a consumer's callbacks do not show."""

    def group_phase(self) -> GroupPhase:
        """Describe the group as it is now."""

    def has_input_changed(self) -> bool:
        """Return whether the subscribed topics or their partitions have changed since the consumer was created."""

    def confirm_partitions(self) -> bool:
        """Return whether the group gives the consumer's partitions to it. Raise if another worker has committed one."""


class MembershipGuard:
    """Follows one consumer's rebalances.

    Attributes:
        restart_reason: why the consumer must be replaced, or None.
    """

    def __init__(self, consumer: Any) -> None:
        self.restart_reason: str | None = None
        self._consumer = consumer

    def note_assignment(self) -> None:
        """Call this first in `on_assign`."""

    def note_revocation(self) -> None:
        """Call this first in `on_revoke`."""

    def note_polled(self) -> None:
        """Call this after a poll, which has served all queued callbacks."""

    def for_commit(self) -> object:
        """Return the group metadata to commit with, or None if the consumer may have lost a partition."""
        return self._current()

    def has_kept_partitions(self) -> bool:
        """Return whether a transaction may commit. Call this after its offsets were sent, which blocks later owners."""
        return True

    def _current(self) -> object:
        """Return the group metadata, or None if the consumer is not a member.

        An expelled consumer forgets its member id, and a coordinator does not check offsets that come without one.
        """
        metadata = self._consumer.consumer_group_metadata()
        return metadata if self._consumer.memberid() else None


class EagerGuard(MembershipGuard):
    """Commits with the generation of the last assignment, because any later one may have moved a partition."""

    _assigned: object = None

    def note_assignment(self) -> None:
        self._assigned = self._current()

    def for_commit(self) -> object:
        return None if self._current() is None else self._assigned


class IncrementalGuard(MembershipGuard):
    """Commits only with the member id that has got the partitions.

    If a static member is expelled while it rejoins, librdkafka takes a new id and keeps its partitions, although other
    members may have processed them in between.
    """

    _owner_id: str | None = None  # the member id at the last assignment that began without partitions

    def __init__(self, consumer: Any, probe: GroupProbe) -> None:
        super().__init__(consumer)
        self._probe = probe

    def note_assignment(self) -> None:
        member_id = self._consumer.memberid()
        if not self._consumer.assignment():
            self._owner_id = member_id
        elif member_id and member_id != self._owner_id:
            self.restart_reason = "the consumer was removed from its group, and has kept its partitions"

    def for_commit(self) -> object:
        metadata = self._current()
        return metadata if self._consumer.memberid() == self._owner_id else None


class EpochGuard(IncrementalGuard):
    """With the consumer protocol, confirms the partitions before the first commit of each epoch and assignment.

    The coordinator moves a partition once its owner's heartbeat no longer lists it. librdkafka's heartbeats during a
    join, or after a lost connection, leave out an assignment that it is still serving. The member then reads a moved
    partition with a valid epoch. Each such move raises the epoch, so one confirmation covers an epoch.
    """

    _confirmed: object = None

    def note_assignment(self) -> None:
        self._confirmed = None
        super().note_assignment()

    def for_commit(self) -> object:
        metadata = super().for_commit()
        if metadata is not None and metadata != self._confirmed and not self._probe.confirm_partitions():
            return None
        self._confirmed = metadata
        return metadata


class CooperativeGuard(IncrementalGuard):
    """With `cooperative-sticky`, commits in at most one generation after that of the last assignment.

    A move takes two generations. If the last assignment was in generation 5, then 6 can revoke a partition, and only 7
    can give it to another member. So a commit in 6 is safe, which lets `on_revoke` commit its finished records.

    A callback does not name its generation, and it may have been queued for several of them, with a revocation behind
    it. So `on_assign` advances the safe generation only by one. The generation that it saw counts after the poll.

    A join in the middle of a revocation also leaves librdkafka waiting for that revocation forever. It then ignores
    all rebalances, and even its removal from the group, so the consumer is replaced. A rebalance that was interrupted
    just before the revocation also skips a generation, and cannot be told apart.

    Generations prove less while the group has a member of the consumer protocol. A join then releases the revoked
    partitions immediately: in 6, or still in 5 if the member must revoke more. So if a revocation can be under way,
    `has_kept_partitions` describes the group. A stable classic group is safe. A rebalancing one may have been mixed a
    moment ago. It is safe if no subscribed topic has changed, because librdkafka then had no reason to join early.

    If the metadata has an unknown form, only the membership of the last assignment commits. Replacing the consumer at
    each revocation would cause rebalances without end, so it is then replaced once the group has removed it.
    """

    _assigned: object = None  # the metadata that the last `on_assign` saw
    _confirmed: object = None  # the same, as of the last poll's end
    _safe_generation = -1
    _is_revoking = False  # from `on_revoke` until the `on_assign` that completes it
    _has_unchecked_revocation = False
    _polled_at = -inf

    def note_assignment(self) -> None:
        self._assigned = self._consumer.consumer_group_metadata()
        generation = _generation_of(self._assigned)
        if generation is None:
            self._has_unchecked_revocation |= self._is_revoking
        elif self._is_revoking and not self.has_kept_partitions():
            self.restart_reason = "the group has rebalanced again during a revocation"
        elif self._consumer.assignment():
            self._safe_generation = min(self._safe_generation, generation) + 1
        else:  # no call has delayed this callback
            self._confirmed = self._assigned
            self._safe_generation = generation + 1
        self._is_revoking = False
        super().note_assignment()

    def note_revocation(self) -> None:
        self._is_revoking = True

    def note_polled(self) -> None:
        if self._has_unchecked_revocation and not self._consumer.memberid():
            self.restart_reason = "the consumer was removed from its group, and may never rejoin"
        if self._is_revoking:
            return
        self._polled_at = monotonic()
        self._confirmed = self._assigned
        if (generation := _generation_of(self._assigned)) is not None:
            self._safe_generation = generation + 1

    def for_commit(self) -> object:
        metadata = super().for_commit()
        generation = _generation_of(metadata)
        is_safe = metadata == self._confirmed if generation is None else 0 <= generation <= self._safe_generation
        return metadata if is_safe else None

    def has_kept_partitions(self) -> bool:
        has_rejoined = self._consumer.consumer_group_metadata() != self._confirmed
        if not (has_rejoined or self._is_revoking or monotonic() > self._polled_at + _UNPOLLED_S_MAX):
            return True
        phase = self._probe.group_phase()
        if phase is not GroupPhase.CLASSIC_STABLE and self._probe.has_input_changed():
            if phase is GroupPhase.MIXED:  # otherwise every slow commit would abort for as long as the group is mixed
                self.restart_reason = "a topic has changed while the group has members of both protocols"
            return False
        metadata = self.for_commit()  # it is read last, because the consumer can join during those requests
        return metadata is not None and (phase is not GroupPhase.MIXED or metadata == self._confirmed)


def _generation_of(metadata: object) -> int | None:
    """Return the generation in librdkafka's group metadata, or None if that has an unknown form."""
    start = len(_METADATA_PREFIX)
    if isinstance(metadata, bytes) and metadata[:start] == _METADATA_PREFIX:
        return int(_GENERATION.unpack_from(metadata, start)[0])
    return None
