"""The states of the commit scheduler, the publisher and the interval syncer, and their legal transitions.

Stopping is not a state. It applies to all three at once and can happen in any state, so it is the single flag
`RoundWriter.is_stopped`.
"""

from collections.abc import Mapping
from enum import IntEnum, auto
from types import MappingProxyType
from typing import Final

from exactlog.core.model.errors import InvariantError


class SchedulerState(IntEnum):
    """The state of the commit scheduler."""

    IDLE = auto()
    """No round is scheduled. If writes are pending, the end of the running publication will schedule one."""
    SCHEDULED = auto()
    """A round will start after the linger, in the next loop iteration, or when the current socket read ends."""
    GATHERING = auto()
    """Coordinators are appending their last records. Everything appended now belongs to the round that is starting."""
    WRITING = auto()
    """A round is being written and synced. An unsynced round skips this state."""


ROUND_TRANSITIONS: Final[Mapping[SchedulerState, frozenset[SchedulerState]]] = MappingProxyType(
    {
        # IDLE -> GATHERING: the next unsynced round starts directly after the previous one.
        SchedulerState.IDLE: frozenset({SchedulerState.SCHEDULED, SchedulerState.GATHERING, SchedulerState.WRITING}),
        # SCHEDULED -> IDLE: the round must wait for a publication.
        # SCHEDULED -> WRITING: a partition failed while the writes were collected, which scheduled another round.
        SchedulerState.SCHEDULED: frozenset({SchedulerState.GATHERING, SchedulerState.IDLE, SchedulerState.WRITING}),
        SchedulerState.GATHERING: frozenset({SchedulerState.IDLE}),
        SchedulerState.WRITING: frozenset({SchedulerState.IDLE}),
    }
)


class PublisherState(IntEnum):
    """The state of the publisher."""

    IDLE = auto()
    SCHEDULED = auto()
    """A publication will start when its timer fires."""
    WRITING = auto()
    """Commit files are on the I/O thread, or their outcomes are being applied to the partitions."""


PUBLISHER_TRANSITIONS: Final[Mapping[PublisherState, frozenset[PublisherState]]] = MappingProxyType(
    {
        PublisherState.IDLE: frozenset({PublisherState.SCHEDULED}),
        # SCHEDULED -> IDLE: rounds have published everything in the meantime.
        PublisherState.SCHEDULED: frozenset({PublisherState.WRITING, PublisherState.IDLE}),
        PublisherState.WRITING: frozenset({PublisherState.IDLE}),
    }
)


class SyncerState(IntEnum):
    """The state of the interval syncer. The node owns the timer, so there is no scheduled state."""

    IDLE = auto()
    SYNCING = auto()


SYNCER_TRANSITIONS: Final[Mapping[SyncerState, frozenset[SyncerState]]] = MappingProxyType(
    {
        SyncerState.IDLE: frozenset({SyncerState.SYNCING}),
        SyncerState.SYNCING: frozenset({SyncerState.IDLE}),
    }
)


def illegal_transition(before: IntEnum, after: IntEnum) -> InvariantError:
    """Build the error for a transition that is not in its table."""
    return InvariantError(f"illegal {type(before).__name__} transition from {before.name} to {after.name}")
