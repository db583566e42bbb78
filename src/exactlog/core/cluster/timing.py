"""The timeouts of the protocol. They affect availability, but never which entries commit."""

from typing import Final

from msgspec import Struct

IDLE_NOTICE_S: Final = 0.05
"""The delay before followers are notified of a commit, if no further entry does that."""
STATE_POLL_S: Final = 1.0
"""The interval between reads of the state. Without a leader or outside the set, it is the heartbeat interval."""


class Timing(Struct, frozen=True):
    """The timeouts and intervals of a member, in seconds.

    Attributes:
        takeover_s: a follower takes over after this long without answering a heartbeat.
        lag_s: a follower that has not synced an entry after this long leaves the set. A leader that is stuck for this
            long stops its heartbeats.
        heartbeat_s: the time between heartbeats.
        tick_s: the time between two steps of the control thread.
        scrub_pause_s: the time between two background checks of all files.
    """

    takeover_s: float
    lag_s: float
    heartbeat_s: float = 0.1
    tick_s: float = 0.05
    scrub_pause_s: float = 30.0

    @property
    def lease_s(self) -> float:
        """The lease that an answered heartbeat gives the leader. It ends well before the follower may take over."""
        return self.takeover_s * 2 / 3

    @property
    def resign_s(self) -> float:
        """A leader resigns after this long without a lease."""
        return self.takeover_s * 2
