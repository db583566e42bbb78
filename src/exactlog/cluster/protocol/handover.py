"""Decides when a leader hands over, and to which follower."""

import logging
from collections.abc import Callable

from exactlog.cluster.protocol.leader import Leader
from exactlog.core.cluster.link_format import Health

_logger = logging.getLogger(__name__)


class Handover:
    """The planned end of one leadership.

    The control thread polls `is_due`. The broker's owner then calls `begin`, stops the broker, and calls `finish`.

    Args:
        health: returns the state of the leader's own files.
        warn: logs a lasting condition now and then.

    Attributes:
        successor: the directory id to record in etcd, once `finish` has run.
    """

    def __init__(self, leader: Leader, *, health: Callable[[], Health], warn: Callable[..., None]) -> None:
        self._leader = leader
        self._health = health
        self._warn = warn
        self._sound_at = leader.replica.runtime.monotonic()
        self._chosen: str | None = None
        self.successor: str | None = None

    def is_due(self) -> bool:
        """Return whether an operator has requested a handover, or another broker would serve better."""
        leader = self._leader
        ready, requested = leader.ready_successors(), leader.stored.cluster.successor
        reason = self._reason_to_give_up(has_successor=bool(ready))
        if reason is not None:
            self._warn("this member gives up the leadership, because %s", reason)
        elif requested is not None and (obstacle := leader.why_unfit(requested)):
            self._warn("the handover to node %s waits, because %s", leader.node_id(requested), obstacle)
        return reason is not None or requested in ready

    def _reason_to_give_up(self, *, has_successor: bool) -> str | None:
        leader, replica = self._leader, self._leader.replica
        now = replica.runtime.monotonic()
        if not replica.member.unfinished:
            self._sound_at = now
        if replica.files.has_failed_read and (has_successor or self._health().condition == "ok"):
            return "a damaged file may have taken a partition offline"
        if has_successor and now - self._sound_at >= leader.timing.lag_s:
            return "its repair takes long"
        if has_successor and leader.is_slow:
            return "its disk is slow"
        return "its disk is full" if leader.can_write_without_own_disk else None

    def begin(self) -> bool:
        """Choose the successor while the broker still serves, and return whether there is one."""
        self._chosen = self._choose(self._leader.stored.cluster.successor, self._leader.ready_successors())
        return self._chosen is not None

    def finish(self) -> None:
        """End the leadership, whose broker has stopped.

        The chosen member has every committed entry for as long as it is in the set. So it stays chosen even if it is
        late with a heartbeat at this moment, as is likely on a busy machine.
        """
        leader = self._leader
        wanted = self._chosen or leader.stored.cluster.successor
        candidates = leader.ready_successors()
        if self._chosen is not None and leader.is_connected_in_sync(self._chosen):
            candidates.append(self._chosen)
        self.successor = self._choose(wanted, candidates)
        if self.successor is not None:
            _logger.warning("handing over to node %s", leader.node_id(self.successor))
        leader.resign()

    def _choose(self, wanted: str | None, candidates: list[str]) -> str | None:
        if wanted in candidates:
            return wanted
        if wanted is not None:
            obstacle = self._leader.why_unfit(wanted) or "it has left the in-sync set"
            _logger.warning("cannot hand over to node %s, because %s", self._leader.node_id(wanted), obstacle)
        return next(iter(candidates), None)
