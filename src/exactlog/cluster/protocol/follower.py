"""A follower's session with one leader: one thread answers heartbeats, and another syncs and applies entries."""

import logging
import threading
import time
from collections.abc import Callable

from exactlog.cluster.disk.replica import Replica
from exactlog.cluster.protocol.link import TRANSFER_TIMEOUT_S, Link, LinkError
from exactlog.core.cluster.link_format import CopyBegin, CopyEnd, CopyPart, Drop, Entries, Heartbeat, Hello, Synced
from exactlog.core.cluster.member import Tail
from exactlog.core.cluster.replication_log_format import Entry, decode_changes

_logger = logging.getLogger(__name__)


class Follower:
    """One session. It ends when either link fails, and the member then starts another.

    Args:
        replica: it must have stored the leader's epoch.
        connect: opens a link to the leader.
        on_failure: called with an error after which the member must stop.

    Attributes:
        responded_at: the monotonic time of the last answer to a heartbeat, or 0.
        link_error: why the session ended, if a link failed.
    """

    def __init__(
        self, replica: Replica, connect: Callable[[], Link], *, on_failure: Callable[[Exception], None]
    ) -> None:
        self._replica = replica
        self._open_link = connect
        self._on_failure = on_failure
        self._lock = threading.Lock()
        self._links: list[Link] = []
        self.is_ended = False
        self.responded_at = 0.0
        self.link_error: LinkError | None = None
        self._threads = [
            threading.Thread(target=self._run, args=arguments, name="exactlog-follower", daemon=True)
            for arguments in ((self._respond_to_heartbeats, None), (self._receive_entries, replica.tail))
        ]
        for thread in self._threads:
            thread.start()

    def close(self) -> None:
        """End the session. On return it no longer answers heartbeats or changes the replica."""
        self._end()
        for thread in self._threads:
            thread.join()

    def _end(self) -> None:
        with self._lock:
            self.is_ended = True
            for link in self._links:
                link.interrupt()

    def _run(self, work: Callable[[Link], None], tail: Tail | None) -> None:
        member, link = self._replica.member, None
        try:
            link = self._connect()
            link.send(Hello(member.history, member.epoch, member.directory_id, tail))
            work(link)
        except LinkError as error:
            _logger.debug("the link to the leader ended: %s", error)
            if not self.is_ended:
                self.link_error = error
        except Exception as error:  # noqa: BLE001  the member reports it and stops
            self._on_failure(error)
        finally:
            self._end()
            if link is not None:
                with self._lock:
                    self._links.remove(link)
                link.close()

    def _connect(self) -> Link:
        link = self._open_link()
        with self._lock:
            self._links.append(link)
            if self.is_ended:
                link.interrupt()
        return link

    def _respond_to_heartbeats(self, link: Link) -> None:
        while True:
            link.expect(Heartbeat)
            self.responded_at = time.monotonic()
            link.send(Heartbeat(self._replica.free_bytes))

    def _receive_entries(self, link: Link) -> None:
        link.set_timeout(TRANSFER_TIMEOUT_S)
        replica = self._replica
        previous: list[Entry] = []
        while True:
            match link.receive():
                case Entries(entries, committed):
                    replica.append(entries, leader_committed=committed)
                    link.send(Synced(replica.state.last))
                    replica.apply_through(replica.state.committed, previous + entries)
                    previous = entries[-1:] or previous
                case Drop():
                    _logger.info("dropping entry %d, which was never committed", replica.state.last)
                    replica.drop_last()
                    return
                case CopyBegin():
                    self._receive_copy(link)
                case other:
                    raise LinkError(f"unexpected message {type(other).__name__}")

    def _receive_copy(self, link: Link) -> None:
        replica = self._replica
        _logger.warning("replacing the contents of %s with a copy from the leader", replica.root)
        replica.begin_copy()
        while isinstance(message := link.receive(), CopyPart):
            replica.applier.apply_copy(decode_changes(message.payload))
        if not isinstance(message, CopyEnd):
            raise LinkError(f"unexpected message {type(message).__name__} during a copy")
        replica.end_copy(sequence=message.sequence, epoch=message.epoch)
        link.send(Synced(message.sequence))
