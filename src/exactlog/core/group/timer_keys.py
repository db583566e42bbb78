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
