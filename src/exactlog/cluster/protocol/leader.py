"""A leader during one epoch: commits entries, feeds followers, and decides changes of the in-sync set.

Each link from a follower has a thread. The broker's threads call `commit`. The member's control thread calls
`review` and `observe`, and does all the talking to etcd. One condition guards the protocol state.
"""

import logging
import math
import threading
import time
from collections.abc import Callable, Sequence
from typing import Final

from exactlog.cluster.disk.replica import Replica
from exactlog.cluster.disk.replication_log import REJOIN_HINT
from exactlog.cluster.disk.snapshot import Snapshot
from exactlog.cluster.errors import DeposedError
from exactlog.cluster.protocol.link import TRANSFER_TIMEOUT_S, Link, LinkError
from exactlog.cluster.protocol.state_store import StoredState
from exactlog.cluster.protocol.timing import HEARTBEAT_INTERVAL_S, Timing
from exactlog.core.cluster.link_format import (
    CopyBegin,
    CopyEnd,
    CopyPart,
    Drop,
    Entries,
    Forward,
    Heartbeat,
    Hello,
    Synced,
)
from exactlog.core.cluster.member import MemberState, Tail, Verdict
from exactlog.core.cluster.replication_log_format import Change, Entry, encode_changes
from exactlog.core.model.errors import DamageError
from exactlog.storage.fault_points import ENTRY_AFTER_APPLY, ENTRY_AFTER_SYNC, ENTRY_BEFORE_APPLY, ENTRY_BEFORE_WRITE

_logger = logging.getLogger(__name__)

_IDLE_NOTICE_S: Final = 0.05  # the delay before notifying followers of a commit, if no further entry does
_LEASE_POLL_S: Final = 0.005


class Leader:
    """The leader of the epoch in `stored`, which this member has just written.

    Args:
        on_failure: called with an error after which the member must stop.

    Attributes:
        stored: the newest record seen.
        is_closed: whether the leadership has ended. It is never cleared.
        lease_until: the monotonic time until which no other member can have taken over.
        loop_seen_at: when the broker's event loop last showed that it runs, or None if there is no broker yet.
        serve_forwarded: serves a link on which a follower forwards a request. It is set once there is a broker.
        disk_shortage: why producers are rejected, while an awaited member's disk is nearly full.
    """

    def __init__(
        self, replica: Replica, stored: StoredState, *, timing: Timing, on_failure: Callable[[Exception], None]
    ) -> None:
        self.replica = replica
        self.stored = stored
        self.is_closed = False
        self.lease_until = 0.0
        self.loop_seen_at: float | None = None
        self.serve_forwarded: Callable[[Link, Forward], None] | None = None
        self.disk_shortage: str | None = None
        self._timing = timing
        self._on_failure = on_failure
        self._changed = threading.Condition()
        self._writing = threading.Lock()
        self._on_closed: list[Callable[[], None]] = []
        self._began_at = self._appended_at = time.monotonic()
        self._busy_since: float | None = None
        """When the leader's own disk began its current write."""
        self._newest: Entry | None = None
        """The last entry of this epoch. Followers receive it while the leader is still writing it."""
        self._links: dict[Link, Hello] = {}
        self._responded: dict[str, float] = {}
        """For each follower, when the last heartbeat that it answered was sent."""
        self._hung_up: set[str] = set()
        """The followers whose last link for heartbeats has ended."""
        self._free_bytes: dict[str, int | None] = {}
        self._caught_up: set[str] = set()
        self._knows_committed: dict[str, int] = {}
        self._pins: dict[Link, int] = {}
        """For each follower that got a copy and is still catching up, the first entry that it needs."""
        replica.accept_epoch(stored.cluster.epoch)
        with self._changed:
            self._set(replica.state.lead(stored.cluster, stored.revision))

    def _set(self, state: MemberState) -> None:
        self.replica.state = state
        self._renew_lease()
        self._changed.notify_all()

    def _renew_lease(self) -> None:
        state = self.replica.state
        sent = (self._responded.get(each, -math.inf) for each in state.awaited if each != state.directory_id)
        self.lease_until = min(sent, default=math.inf) + self._timing.lease_s

    # --- for the broker ---

    def commit(self, changes: Sequence[Change]) -> None:
        """Replicate one entry and apply it. This blocks until every awaited member has synced it.

        Raises:
            DeposedError: the leadership ended first. The entry may still be committed by the next leader.
        """
        replica, payload = self.replica, encode_changes(changes)
        with self._writing:
            with self._changed:
                self._check_open()
                replica.state = state = replica.state.append()
                self._newest = entry = Entry(state.last, state.epoch, payload)
                self._appended_at = time.monotonic()
                self._changed.notify_all()
            ENTRY_BEFORE_WRITE.reach()
            self._write(lambda: replica.log.append([entry]))
            ENTRY_AFTER_SYNC.reach()
            with self._changed:
                self._check_open()
                self._record_sync(state.directory_id, entry.sequence)
                self._changed.wait_for(lambda: self.is_closed or replica.state.committed >= entry.sequence)
                self._check_open()
            ENTRY_BEFORE_APPLY.reach()
            self._write(lambda: replica.applier.apply(entry.sequence, changes))
            ENTRY_AFTER_APPLY.reach()

    def _record_sync(self, directory_id: str, sequence: int) -> None:
        before = self.replica.state
        self.replica.state = state = before.on_synced(directory_id, sequence)
        if state.committed > before.committed:
            self._changed.notify_all()

    def _write(self, work: Callable[[], None]) -> None:
        self._busy_since = time.monotonic()
        try:
            work()
        except Exception as error:
            self.fail(error)
            raise DeposedError(str(error)) from error
        finally:
            self._busy_since = None

    def _check_open(self) -> None:
        if self.is_closed:
            raise DeposedError("this member is no longer the leader")

    def wait_for_lease(self) -> bool:
        """Block until the leader holds its lease. Return False if the leadership ends first."""
        while not self.is_closed and time.monotonic() >= self.lease_until:
            time.sleep(_LEASE_POLL_S)
        return not self.is_closed

    def when_closed(self, callback: Callable[[], None]) -> None:
        """Call `callback` when the leadership ends, before any `commit` fails. It must not block."""
        with self._changed:
            if self.is_closed:
                callback()
            self._on_closed.append(callback)

    def fail(self, error: Exception) -> None:
        """End the leadership and stop the member."""
        self._on_failure(error)
        self.resign()

    def resign(self) -> None:
        """End the leadership. Any thread may call this."""
        with self._changed:
            if self.is_closed:
                return
            for callback in self._on_closed:
                callback()
            self.is_closed, self.lease_until = True, 0.0
            for link in self._links:
                link.interrupt()
            self._changed.notify_all()

    # --- for the control thread ---

    def close(self) -> None:
        """End the leadership. On return, no thread of this leader uses the replica."""
        self.resign()
        with self._writing, self._changed:
            self._changed.wait_for(lambda: not self._links)
            self.replica.state = self.replica.state.follow(self.replica.state.epoch)

    def wait_followers_informed(self, timeout_s: float) -> None:
        """Wait until the living followers know that the last entry is committed, so that they apply it."""

        def are_informed() -> bool:
            known = (self._knows_committed.get(each, 0) for each in self._caught_up if self._is_alive(each))
            return self.is_closed or all(each >= self.replica.state.committed for each in known)

        deadline = time.monotonic() + timeout_s
        with self._changed:
            while not are_informed() and time.monotonic() < deadline:
                self._changed.wait(_IDLE_NOTICE_S)

    def finish_takeover(self) -> bool:
        """Apply the inherited last entry once every awaited member has it. Return whether the broker may start."""
        with self._changed:
            state = self.replica.state
            if self.is_closed or state.committed < state.last or time.monotonic() >= self.lease_until:
                return False
        self.replica.apply_through(state.committed)
        return True

    @property
    def has_lost_lease(self) -> bool:
        """Whether the lease ended more than `resign_s` ago."""
        return time.monotonic() - self.lease_until > self._timing.resign_s and not self.is_closed

    @property
    def first_pinned(self) -> float:
        """The oldest entry that a follower needs after its copy, or infinity."""
        with self._changed:
            return min(self._pins.values(), default=math.inf)

    def entries_behind(self, directory_id: str) -> int | None:
        """Return how many committed entries a member lacks, or None if it has not connected in this epoch."""
        with self._changed:
            state = self.replica.state
            if directory_id == state.directory_id:
                return 0
            if self.is_closed or directory_id not in self._knows_committed:
                return None
            return max(0, state.committed - state.leadership.synced_by(directory_id))

    def observe(self, stored: StoredState) -> None:
        """Process a record that was read or written."""
        with self._changed:
            if self.is_closed:
                return
            state = self.replica.state.observe(stored.cluster, stored.revision)
            if state.leading is None:
                _logger.warning(
                    "stepping down, because another member has taken over in epoch %d", stored.cluster.epoch
                )
                self.resign()
                return
            if stored.cluster.in_sync != self.stored.cluster.in_sync:
                nodes = [each.node_id for each in stored.cluster.members if each.directory_id in stored.cluster.in_sync]
                _logger.warning("the in-sync set is now %s", nodes)
            if stored.revision >= self.stored.revision:
                self.stored = stored
            self._set(state)

    def review(self) -> frozenset[str] | None:
        """Advance the next change of the in-sync set. Return the set to write to the record, if any.

        The same set is returned until `observe` has seen a new revision.
        """
        with self._changed:
            if self.is_closed:
                return None
            state = self.replica.state
            leading = state.leadership
            adding = leading.adding
            if adding is not None and (self.stored.cluster.member(adding) is None or self._has_failed(adding)):
                state = state.abandon_add()
            for follower in sorted(leading.in_sync - {state.directory_id}):
                if self._has_failed(follower):
                    state = state.propose_remove(follower)
            for follower in sorted(self._caught_up):
                is_registered = self.stored.cluster.member(follower) is not None
                if is_registered and self._is_alive(follower) and not self._has_failed(follower):
                    state = state.begin_add(follower)
            state = state.propose_add()
            if state is not self.replica.state:
                self._set(state)
            return state.leadership.proposed

    def ready_successors(self) -> list[str]:
        """Return the followers that could take over now."""
        with self._changed:
            if self.is_closed:
                return []
            in_sync = self.replica.state.leadership.in_sync
            return sorted(each for each in in_sync & self._caught_up if not self._has_failed(each))

    def check_disks(self, reserve_bytes: int) -> None:
        """Update `disk_shortage`. All disks fill at the same pace, and a member stops when its disk is full."""
        with self._changed:
            if self.is_closed:
                return
            state = self.replica.state
            free = {**self._free_bytes, state.directory_id: self.replica.free_bytes}
            nodes = [
                str(member.node_id)
                for member in self.stored.cluster.members
                if member.directory_id in state.awaited
                and (found := free.get(member.directory_id)) is not None
                and found < reserve_bytes
            ]
        self.disk_shortage = (
            f"The disk of node {', '.join(nodes)} has less than {reserve_bytes} bytes free "
            "(cluster.disk.reserve.bytes). Delete topics or records, or enlarge the disk."
            if nodes
            else None
        )

    def _is_alive(self, follower: str) -> bool:
        return time.monotonic() - self._responded.get(follower, -math.inf) < self._timing.lease_s

    def _has_failed(self, follower: str) -> bool:
        """Return whether a follower is silent, has disconnected, or is too slow to sync the last entry."""
        now, state = time.monotonic(), self.replica.state
        is_silent = now - self._responded.get(follower, self._began_at) >= self._timing.lease_s
        is_behind = state.leadership.synced_by(follower) < state.last
        return is_silent or follower in self._hung_up or (is_behind and now - self._appended_at >= self._timing.lag_s)

    # --- one thread per link ---

    def serve(self, link: Link, hello: Hello) -> None:
        """Serve a follower's link until it fails or the leadership ends."""
        follower, cluster = hello.directory_id, self.stored.cluster
        with self._changed:
            if self.is_closed or (hello.history, hello.epoch) != (cluster.history, cluster.epoch):
                return
            for older, other in self._links.items():
                if other.directory_id == follower and (other.tail is None) == (hello.tail is None):
                    older.interrupt()
            self._links[link] = hello
        try:
            if hello.tail is None:
                self._send_heartbeats(link, follower)
            else:
                link.set_timeout(TRANSFER_TIMEOUT_S)
                self._feed(link, follower, hello.tail)
        except (LinkError, DeposedError) as error:
            _logger.debug("the link to directory %s ended: %s", follower, error)
        except Exception as error:  # noqa: BLE001  the member reports it and stops
            self.fail(error)
        finally:
            with self._changed:
                del self._links[link]
                self._pins.pop(link, None)
                if hello.tail is not None:
                    self._caught_up.discard(follower)
                elif hello not in self._links.values():
                    self._hung_up.add(follower)
                self._changed.notify_all()

    def _send_heartbeats(self, link: Link, follower: str) -> None:
        while not self.is_closed:
            sent_at = time.monotonic()
            oldest = min(self._busy_since or sent_at, self.loop_seen_at or sent_at)
            if sent_at - oldest < self._timing.lag_s:  # a stuck leader falls silent, so that a follower takes over
                link.send(Heartbeat())
                response = link.expect(Heartbeat)
                with self._changed:
                    self._check_open()
                    self._responded[follower], self._free_bytes[follower] = sent_at, response.free_bytes
                    self._hung_up.discard(follower)
                    self._renew_lease()
            time.sleep(HEARTBEAT_INTERVAL_S)

    def _feed(self, link: Link, follower: str, tail: Tail) -> None:
        with self._changed:
            self._check_open()
            state, newest = self.replica.state, self._newest
        is_newest = newest is not None and newest.sequence == tail.sequence
        own_epoch = state.epoch if is_newest else self.replica.log.epoch_of(tail.sequence)
        match state.reconcile(tail, own_epoch):
            case Verdict.RESUME:
                self._send_entries(link, follower, tail.sequence)
            case Verdict.DROP:
                link.send(Drop())
            case Verdict.COPY:
                self._send_entries(link, follower, self._send_copy(link, follower))
            case Verdict.LOST:
                raise DamageError(
                    f"{self.replica.root} has lost committed data: it lacks entry {tail.sequence} of epoch "
                    f"{tail.epoch}, which another member has",
                    hint=REJOIN_HINT,
                )

    def _send_entries(self, link: Link, follower: str, synced: int) -> None:
        """Send entries and wait for each batch to be synced. Return only by raising."""
        notified, is_at_end = 0, False
        while True:
            with self._changed:
                self._check_open()
                self._record_sync(follower, synced)
                self._knows_committed[follower] = notified
                if is_at_end or synced == self.replica.state.last:
                    self._caught_up.add(follower)
                    self._pins.pop(link, None)
                else:
                    self._caught_up.discard(follower)
                self._wait_for_entry(synced + 1, is_notice_due=notified < synced)
                state, newest = self.replica.state, self._newest
            entries = self._entries_from(synced + 1, state.last, newest)
            link.send(Entries(entries, state.committed))
            synced, notified = synced + len(entries), state.committed
            if link.expect(Synced).sequence != synced:
                raise LinkError(f"the follower did not confirm entry {synced}")
            is_at_end = synced >= state.last - 1

    def _wait_for_entry(self, sequence: int, *, is_notice_due: bool) -> None:
        timeout_s = _IDLE_NOTICE_S if is_notice_due else self._timing.takeover_s
        self._changed.wait_for(lambda: self.is_closed or self.replica.state.last >= sequence, timeout_s)
        self._check_open()

    def _entries_from(self, sequence: int, last: int, newest: Entry | None) -> list[Entry]:
        if sequence > last:
            return []
        if newest is not None and newest.sequence == sequence:
            return [newest]
        entries = self.replica.log.read(sequence)
        if not entries:  # at its next connection the follower gets a copy
            raise LinkError(f"the hints no longer hold entry {sequence}")
        return entries

    def _send_copy(self, link: Link, follower: str) -> int:
        """Send a copy of the directory, and return the last entry that it includes."""
        with self._changed:
            self._check_open()
            if follower in self.replica.state.awaited:  # the record may vouch for its data, so it must not be emptied
                raise LinkError("a follower needs a copy, but has not left the in-sync set yet")
            self._caught_up.discard(follower)
            self._record_sync(follower, 0)
            self._pins[link] = self.replica.applier.applied
        _logger.info("sending a copy to directory %s", follower)
        snapshot = Snapshot(self.replica)
        try:
            snapshot.take()
            epoch = self.replica.log.epoch_of(snapshot.sequence)
            if epoch is None:
                raise LinkError(f"the hints no longer hold entry {snapshot.sequence}")
            link.send(CopyBegin())
            for part in snapshot.parts():
                link.send(CopyPart(encode_changes(part)))
        except OSError as error:  # the leader's own data is unchanged, so it continues
            _logger.error("cannot send a copy of %s: %s", self.replica.root, error)
            time.sleep(self._timing.takeover_s)
            raise LinkError(str(error)) from error
        finally:
            snapshot.remove()
        link.send(CopyEnd(snapshot.sequence, epoch))
        link.expect(Synced)
        return snapshot.sequence
