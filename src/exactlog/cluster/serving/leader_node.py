"""The broker of a leader: an ordinary `Node` on a replicated file system. It lives for one epoch."""

import asyncio
from collections.abc import Callable
from concurrent.futures import Executor
from contextlib import suppress
from typing import Final

from exactlog.broker.dispatch import Dispatcher
from exactlog.broker.local_requests import LocalRequests
from exactlog.broker.schemas.relay import RELAY_LISTENER
from exactlog.broker.state.produce_throttle import ProduceThrottle
from exactlog.broker.timers import Timers
from exactlog.broker.topics.partition_lookup import start_opening
from exactlog.broker.topics.topic_registry import TopicRegistry
from exactlog.cluster.disk.partitions import committed_tails
from exactlog.cluster.errors import DeposedError
from exactlog.cluster.protocol.leader import Leader
from exactlog.cluster.serving.engine import ClusterEngine
from exactlog.cluster.serving.forwarding import ForwardedRequests
from exactlog.cluster.serving.leader_topics import LeaderTopics
from exactlog.cluster.serving.membership import MemberView
from exactlog.cluster.serving.replicated_catalog import ReplicatedCatalog
from exactlog.cluster.serving.replicated_filesystem import ReplicatedFilesystem
from exactlog.cluster.serving.shared_syncs import SharedSyncRunner
from exactlog.concurrency.held_tasks import start_task
from exactlog.core.cluster.link_format import TOKEN_ACCOUNT, Forward
from exactlog.core.config.broker_configs import BrokerConfig
from exactlog.core.model.clock import Clock
from exactlog.core.model.ids import TopicPartition
from exactlog.network import Connection, Reply
from exactlog.network.connection import FrameHandler
from exactlog.node.durability import Durability
from exactlog.node.node import DRAIN_MS, Node
from exactlog.storage.catalog.catalog import Catalog
from exactlog.storage.fs.background import JobRunner
from exactlog.storage.fs.open_files import OpenFiles
from exactlog.storage.group_commit.scheduler import CommitScheduler

_TICK_MS: Final = 250
_PREPARE_S_MAX: Final = 3.0


class LeaderNode(Node):
    """Serves clients until it is stopped, or killed because the leadership has ended."""

    registry_class = LeaderTopics

    def __init__(self, config: BrokerConfig, leader: Leader, membership: MemberView) -> None:
        self._leader = leader
        self._replicated = ReplicatedFilesystem(leader.replica.files, leader.commit)
        super().__init__(config, filesystem=self._replicated, runtime=leader.replica.runtime)
        self.membership = membership
        self.disk_reserve = leader.replica.reserve
        self._forwarded: ForwardedRequests | None = None
        self._job_runners: list[SharedSyncRunner] = []

    async def start(self) -> None:
        await super().start()
        assert self._forwarded is not None
        self._leader.serve_forwarded = self._forwarded.serve

    def kill(self) -> None:
        if self._forwarded is not None:
            self._forwarded.close()
        super().kill()

    async def stop(self) -> None:
        if self._forwarded is not None:
            self._forwarded.close()
        await super().stop()
        with suppress(DeposedError):  # no request depends on changes that are still queued
            self._replicated.sync_all()

    async def prepare_handover(self) -> None:
        """Keep serving while the due versions and checkpoints are written, so that the successor replays less."""
        assert self._parts is not None
        if self._leader.is_slow:  # Its clients are better off with any other member.
            return
        with suppress(TimeoutError):
            async with asyncio.timeout(_PREPARE_S_MAX):
                await self._parts.durability.finish()
                await self._parts.clock_watch.flush()
                await self._parts.scheduler.published()
                await self._parts.background.wait()

    async def hand_over(self, resign: Callable[[], None]) -> None:
        """Respond to the requests in flight, stop, and call `resign`.

        No member serves during this, so everything else is left to the successor, which recovers as in a failover.
        Clients get their time to close the connections only after `resign`.
        """
        assert self._parts is not None
        assert self._forwarded is not None
        self._forwarded.close()
        await self._parts.stop_for_handover()
        try:
            self._release()
            resign()
            await self._parts.server.stop(drain_ms=DRAIN_MS)
        finally:
            self._parts.server.abort()

    def _release(self) -> None:
        for runner in self._job_runners:
            runner.close()
        super()._release()

    def make_job_runner(self, executor: Executor) -> JobRunner:
        runner = SharedSyncRunner(executor, self._replicated, self.runtime)
        self._job_runners.append(runner)
        return runner

    def lock_directory(self) -> None:
        """Take no lock, because the member holds it."""

    def open_catalog(self) -> Catalog:
        return ReplicatedCatalog(self._replicated, self._leader.replica.root, self.runtime)

    def make_durability(self, root: str, open_files: OpenFiles) -> Durability:
        return _ReplicatedDurability(self._replicated, root, open_files, self.clock, self._leader)

    def make_throttle(self, scheduler: CommitScheduler) -> ProduceThrottle:
        return ProduceThrottle(lambda: scheduler.next_round_bytes() >= self._leader.entry_bytes_max)

    def frame_handler(self, dispatcher: Dispatcher) -> FrameHandler:
        requests = LocalRequests(dispatcher)
        self._forwarded = ForwardedRequests(requests, self._leader, admits=self._admits, relay=self.registry_relay)
        return _LeaseGate(dispatcher, self._leader)

    def _admits(self, client: Forward) -> bool:
        """Check a follower's client again, because a follower that is behind may not know that its user is deleted."""
        account = self.services.access.state.account(client.principal.removeprefix("User:"))
        if client.listener == RELAY_LISTENER:
            return self.registry_relay.serve is not None and client.account in (None, account)
        listener = next((each for each in self.listeners if each.name == client.listener), None)
        if listener is None:
            return False
        if not listener.protocol.has_sasl or client.account == TOKEN_ACCOUNT:
            return True
        return account is not None and client.account in (None, account)

    def on_sync_failed(self, reason: str) -> None:
        if not self._leader.is_closed:
            self._leader.fail(OSError(reason))
        self.kill()


class _ReplicatedDurability(Durability):
    """Uses the replication log in place of a commit journal."""

    def __init__(
        self, filesystem: ReplicatedFilesystem, root: str, open_files: OpenFiles, clock: Clock, leader: Leader
    ) -> None:
        super().__init__(filesystem, root, open_files, clock, is_journaled=False)
        self.engine.close()
        self.engine = ClusterEngine(filesystem)
        self.is_journaled = True  # so versions are published after their group commit
        self.redone.tails = committed_tails(filesystem, root)
        self._replicated = filesystem
        self._leader = leader
        self._flushing: asyncio.Future[None] | None = None

    def start(
        self,
        topics: TopicRegistry,
        scheduler: CommitScheduler,
        *,
        executor: Executor,
        timers: Timers,
        clock: Clock,
        on_sync_failed: Callable[[str], None],
        is_disk_tight: Callable[[], bool],
    ) -> None:
        del scheduler, clock, on_sync_failed, is_disk_tight
        loop = asyncio.get_running_loop()

        def tick() -> None:
            timers.set(self, _TICK_MS, tick)
            self._leader.loop_seen_at = self._leader.replica.runtime.monotonic()
            if self._flushing is None or self._flushing.done():
                self._flushing = loop.run_in_executor(executor, self._flush)

        tick()
        self._opening = start_task(self._open_all(topics))

    def _flush(self) -> None:
        with suppress(DeposedError):  # the broker is being killed
            self._replicated.sync_all()

    async def _open_all(self, topics: TopicRegistry) -> None:
        """Open every partition, which publishes the versions that the previous leader had no time for."""
        for is_internal in (True, False):  # The coordinators' logs come first, because most clients wait for them.
            chosen = (topic for topic in topics.topics() if topic.is_internal == is_internal)
            keys = [TopicPartition(topic.name, index) for topic in chosen for index in range(topic.partition_count)]
            await asyncio.gather(*start_opening(topics, keys))


class _LeaseGate:
    """Passes requests to the dispatcher only while no other member can have taken over, so that no read is stale.

    Without a lease it blocks the event loop, which pauses all clients. The protocol has its own threads, and either
    renews the lease or ends the leadership within a few seconds.
    """

    def __init__(self, dispatcher: Dispatcher, leader: Leader) -> None:
        self._dispatcher = dispatcher
        self._leader = leader

    def connection_opened(self, connection: Connection) -> None:
        self._dispatcher.connection_opened(connection)

    def frame_received(self, connection: Connection, frame: bytearray, reply: Reply) -> None:
        if self._leader.has_lease or self._leader.wait_for_lease():
            self._dispatcher.frame_received(connection, frame, reply)
        else:
            connection.close("not-leader")

    def frames_handled(self, connection: Connection) -> None:
        self._dispatcher.frames_handled(connection)

    def connection_closed(self, connection: Connection) -> None:
        self._dispatcher.connection_closed(connection)
