"""The keys of the timers that groups set."""

from msgspec import Struct


class SessionTimer(Struct, frozen=True):
    """The session timeout of a member or a pending member id."""

    group_id: str
    member_id: str


class JoinTimer(Struct, frozen=True):
    """The deadline for members to join a rebalance."""

    group_id: str


class SyncTimer(Struct, frozen=True):
    """The deadline for members to send SyncGroup."""

    group_id: str


class ConsumerSessionTimer(Struct, frozen=True):
    """The session timeout of a member of a `ConsumerGroup`."""

    group_id: str
    member_id: str


class RevocationTimer(Struct, frozen=True):
    """The deadline for a member of a `ConsumerGroup` to revoke partitions, or for a classic one to join or sync."""

    group_id: str
    member_id: str
