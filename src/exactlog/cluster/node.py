"""A cluster member as `exactlog serve` runs it.

The member owns the directory lock, the protocol threads and the HTTP socket for its whole life. Clients are served by a
`FollowerNode`, except while it leads. Each takeover starts a new broker on the up-to-date directory, so a failover is
an ordinary startup, except that the broker inherits the follower's Kafka listeners and connections. When the leadership
ends, that broker is killed. Its Kafka clients get no further response, and its HTTP clients learn that the outcome of
their writes is unknown.
"""

import asyncio
import logging
import socket
from collections.abc import Callable
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from exactlog.cluster.admin import read_state, update_state
from exactlog.cluster.disk.member_file import SNAPSHOTS, MemberFile, inode_of, read_member_file
from exactlog.cluster.disk.replica import Replica
from exactlog.cluster.disk.replication_log import FILE_BYTES, REJOIN_HINT
from exactlog.cluster.errors import DeposedError, MemberStoppedError
from exactlog.cluster.protocol import dialing
from exactlog.cluster.protocol.leader import Leader
from exactlog.cluster.protocol.link import Dial
from exactlog.cluster.protocol.member import Member, check_membership
from exactlog.cluster.protocol.state_store import EtcdStateStore, StateStore
from exactlog.cluster.serving.follower_node import FollowerNode
from exactlog.cluster.serving.forwarding import Forwarder
from exactlog.cluster.serving.leader_node import LeaderNode
from exactlog.cluster.serving.membership import MemberView
from exactlog.cluster.settings import (
    advertised_http_url,
    check_cluster_config,
    cluster_tls,
    etcd_login,
    listen_address,
    print_address,
)
from exactlog.cluster.shared_settings import shared_settings
from exactlog.concurrency.held_tasks import start_task
from exactlog.core.cluster.cluster_state_format import FORMAT_VERSION, ClusterState, MemberEntry
from exactlog.core.cluster.timing import Timing
from exactlog.core.config.broker_configs import BrokerConfig
from exactlog.core.model.errors import ConfigError, ExactlogError, InvariantError, UnsafeDiskError
from exactlog.network.server import ListenError, bind
from exactlog.node.clock import new_broker_clock
from exactlog.node.node import Node
from exactlog.storage.fs.atomic_write import SyncFailedError, remove_tree
from exactlog.storage.fs.directory_lock import DirectoryLock
from exactlog.storage.fs.disk_reserve import DiskReserve
from exactlog.storage.fs.filesystem import OsFilesystem
from exactlog.storage.fs.permissions import deny_others
from exactlog.storage.fs.sync_failure import record_sync_failure
from exactlog.storage.guarded_clock import possible_times_ms
from exactlog.storage.runtime import Runtime

_logger = logging.getLogger(__name__)

_INFORM_FOLLOWERS_S: Final = 2.0
_DISK_HINT: Final = "Check the disk and its free space, then restart the member."
_BUG_HINT: Final = "Restart the member, and report this bug with the traceback from its log."


class ClusterNode:
    """One member. It can be started once, and belongs to the event loop that runs `start`.

    Args:
        store: defaults to the etcd of `cluster.etcd`.
        dial: opens links to the leader.
        log_file_bytes: the size of a replication log file.

    Raises:
        ConfigError: a cluster does not support this configuration.
    """

    def __init__(
        self,
        config: BrokerConfig,
        *,
        store: StateStore | None = None,
        dial: Dial = dialing.dial,
        log_file_bytes: int = FILE_BYTES,
        prepare: Callable[[Node], None] = lambda _: None,
    ) -> None:
        """`prepare` is called with each leader's or follower's broker before it starts."""
        check_cluster_config(config)
        assert config.data_dir is not None
        self._root = str(config.data_dir.absolute())
        self.config = replace(config, data_dir=Path(self._root))
        self._tls = cluster_tls(config)
        self._store = store or EtcdStateStore(
            config.cluster_etcd,
            config.cluster_name,
            timeout_s=config.cluster_etcd_timeout_ms / 1000,
            tls=self._tls,
            login=etcd_login(config),
        )
        self._clock = new_broker_clock()  # It outlives each role, because a takeover is no reason to trust a jump.
        self._dial = dial
        self._prepare = prepare
        self._log_file_bytes = log_file_bytes
        self.host, self.port, self.node_id, self.cluster_id = config.host, config.port, config.node_id, ""
        self.listeners = list(config.client_listeners)
        self.http_url: str | None = None
        self._resources = ExitStack()
        self._replica: Replica | None = None
        self._member: Member | None = None
        self._view: MemberView | None = None
        self._forwarder: Forwarder | None = None
        self._http_socket: socket.socket | None = None
        self._following: FollowerNode | None = None
        self._serving: tuple[LeaderNode, Leader] | None = None
        self._takeovers: asyncio.Queue[Leader] = asyncio.Queue()
        self._roles: asyncio.Task[None] | None = None
        self._handover: asyncio.Task[None] | None = None
        self._is_stopping = False
        self._failure: Exception | None = None
        self._stopped = asyncio.Event()

    @property
    def bootstrap_servers(self) -> str:
        """The `bootstrap.servers` value of this member's first listener."""
        return print_address(*self.listeners[0].advertised_address)

    @property
    def is_current(self) -> bool:
        """Whether this member serves reads, as the leader or as a follower."""
        return self._view is not None and self._view.is_current

    @property
    def is_leader(self) -> bool:
        """Whether this member is serving as the leader."""
        serving = self._serving
        return serving is not None and not serving[1].is_closed

    async def start(self) -> None:
        """Open the directory and the sockets, and join the protocol. The cluster may have no leader yet.

        Raises:
            ConfigError: the directory is not a registered member of this cluster.
            EtcdUnavailableError, DirectoryLockedError, DamageError, ListenError: as their names say.
        """
        try:
            await self._start()
        except SyncFailedError as error:
            self._fail(error)
            await self.wait_stopped()
        except BaseException:
            self.kill()
            raise

    async def _start(self) -> None:
        loop, filesystem = asyncio.get_running_loop(), OsFilesystem()
        self._read_identity()  # before the lock, which would create the directory
        self._resources.enter_context(DirectoryLock(self._root, allow_member=True))
        identity = self._read_identity()
        stored = read_state(self._store)
        check_membership(stored.cluster, identity, self._root)
        self.node_id, self.cluster_id = identity.node_id, stored.cluster.cluster_id
        listener = self._resources.enter_context(_listen(*listen_address(self.config)))
        if self.config.is_secured:
            deny_others(self._root)  # the replication log contains the catalog too
        if self.config.is_secured and self._tls is None:
            _logger.warning(
                "NO AUTHENTICATION on cluster.listen: any process that can reach it bypasses users and ACLs; "
                "set cluster.tls.ca, cluster.tls.cert and cluster.tls.key"
            )
        if filesystem.exists(f"{self._root}/{SNAPSHOTS}"):
            remove_tree(filesystem, f"{self._root}/{SNAPSHOTS}")
        self._replica = Replica(
            filesystem,
            self._root,
            identity,
            min_in_sync=self.config.cluster_min_in_sync,
            reserve=DiskReserve(self.config.data_dir, self.config.disk_reserve_bytes),
            file_bytes=self._log_file_bytes,
            may_need_copy=stored.cluster.in_sync != (identity.directory_id,),
            runtime=Runtime(
                wall_time=lambda: min(possible_times_ms(self._clock)) / 1000,
                system_time=lambda: self._clock.system_ms() / 1000,
            ),
        )
        self._member = Member(
            self._replica,
            self._store,
            stored,
            config=self.config,
            timing=Timing(self.config.cluster_timeout_ms / 1000, self.config.cluster_lag_ms / 1000),
            listener=listener,
            dial=self._dial,
            tls=self._tls,
            on_leading=lambda leader: _call_soon(loop, self._takeovers.put_nowait, leader),
            on_handover=lambda leader: _call_soon(loop, self._begin_handover, leader),
            on_failure=lambda error: _call_soon(loop, self._fail, error),
        )
        self._view = MemberView(self._member, self._replica)
        self._member.describe = self._view.describe
        self._clock.followers_time_ms = self._view.followers_time_ms
        self._forwarder = Forwarder(self._view, self.config)  # it outlives a follower, as its waiting requests do
        self._resources.callback(self._forwarder.close)
        if self.config.has_http:  # it stays open, so connections wait during a change of role instead of failing
            self._http_socket = self._resources.enter_context(await bind(self.config.http_host, self.config.http_port))
        self.config = replace(self.config, node_id=self.node_id)
        first = await self._follow()
        self.host, self.port, self.http_url = first.host, first.port, first.http_url
        self.config, self.listeners = first.pinned_config, first.listeners
        entry = MemberEntry(
            node_id=self.node_id,
            directory_id=identity.directory_id,
            bootstrap_servers=self.bootstrap_servers,
            listeners={each.name: print_address(*each.advertised_address) for each in self.listeners},
            link_address=self.config.cluster_advertised or print_address(*listener.getsockname()[:2]),
            format_max=FORMAT_VERSION,
            settings=shared_settings(self.config, salt=stored.cluster.history),
            rack=self.config.broker_rack,
            http_url=advertised_http_url(self.config, first.http_url),
        )

        def register(cluster: ClusterState) -> ClusterState:
            check_membership(cluster, identity, self._root)
            return cluster.with_member(entry)

        self._member.start(update_state(self._store, register))
        self._resources.callback(self._member.close)
        self._roles = start_task(self._change_roles())

    def _read_identity(self) -> MemberFile:
        root, config = self._root, self.config
        identity = read_member_file(OsFilesystem(), root)
        if identity is None:
            raise ConfigError(
                f"cluster.etcd is set, but data directory {root} does not belong to a cluster",
                hint="If this was a member, check that its disk is mounted. If its data is lost, run `exactlog cluster "
                "join --replace`. For a new cluster, run `exactlog cluster init` on the first member's directory, and "
                "`cluster join` on the others.",
            )
        if identity.is_detaching:
            raise ConfigError(f"data directory {root} is partly detached", hint="Run `exactlog cluster detach` again.")
        if identity.cluster_name != self._store.name:
            raise ConfigError(
                f"data directory {root} belongs to cluster {identity.cluster_name!r}, but cluster.name is "
                f"{self._store.name!r}",
                hint=f"Set cluster.name={identity.cluster_name}.",
            )
        if config.node_id not in (identity.node_id, BrokerConfig().node_id):
            raise ConfigError(
                f"data directory {root} belongs to node {identity.node_id}, but node.id is {config.node_id}",
                hint="Omit node.id. A member takes its id from its directory.",
            )
        if identity.inode != inode_of(root):
            raise ConfigError(
                f"data directory {root} is a copy or a restored backup of node {identity.node_id}'s directory, so it "
                "may lack committed data",
                hint=REJOIN_HINT,
            )
        return identity

    async def _follow(self) -> FollowerNode:
        """Start the broker of a follower."""
        assert self._view is not None
        assert self._forwarder is not None
        self._view.leading = None
        node = self._following = FollowerNode(self.config, self._view, self._forwarder)
        node.clock = self._clock
        self._prepare(node)
        node.http_socket = self._http_socket
        await node.start()
        return node

    async def _change_roles(self) -> None:
        try:
            while True:
                await self._lead(await self._takeovers.get())
                await self._follow()
        except Exception as error:  # noqa: BLE001  `wait_stopped` raises it
            self._fail(error)

    async def _lead(self, leader: Leader) -> None:
        """Serve clients until the leadership ends."""
        assert self._view is not None
        assert self._following is not None
        await self._following.stop_following()
        loop, node = asyncio.get_running_loop(), LeaderNode(self.config, leader, self._view)
        node.clock = self._clock
        self._prepare(node)
        node.http_socket = self._http_socket
        self._following.pass_clients_to(node)
        self._view.leading, self._following = leader, None
        try:
            await node.start()
        except Exception:
            node.kill()
            if leader.replica.files.has_failed_read:  # another member may have the file, or come back with it
                _logger.exception("resigning, because a damaged file keeps the broker from starting")
                leader.resign()
            if leader.is_closed:
                return
            raise
        self._serving = node, leader
        _logger.warning("node %d serves clients as the leader of epoch %d", self.node_id, leader.stored.cluster.epoch)
        # The kill is scheduled before any commit fails, so no client gets an error for a write in doubt.
        leader.when_closed(lambda: _call_soon(loop, LeaderNode.abandon, node))
        await node.wait_stopped()
        self._serving = None

    def _begin_handover(self, leader: Leader) -> None:
        is_busy = self._handover is not None and not self._handover.done()
        if is_busy or self._is_stopping or leader.is_closed:
            return
        if self._serving is not None and self._serving[1] is leader:
            self._handover = start_task(self._hand_over(*self._serving))

    async def _hand_over(self, node: LeaderNode, leader: Leader) -> None:
        """Give up the leadership, unless the reason for that has passed by the time that the broker is prepared."""
        member = self._member
        assert member is not None
        assert member.handover is not None
        try:
            await node.prepare_handover()
            if not leader.is_closed and member.handover.is_due():
                member.handover.begin()
                await node.hand_over(partial(member.hand_over, leader, is_leaving=False))
        except Exception as error:  # noqa: BLE001  `wait_stopped` raises it
            if not leader.is_closed:
                self._fail(error)

    async def stop(self) -> None:
        """Respond to the requests in flight, sync the directory and unlock it. Another member then takes over."""
        if self._stopped.is_set():
            return
        self._is_stopping = True
        if self._handover is not None:
            await asyncio.wait([self._handover])
        if self._roles is not None:
            self._roles.cancel()
            await asyncio.wait([self._roles])
        if self._forwarder is not None:
            self._forwarder.close()
        if self._following is not None:
            await self._following.stop()
        if self._serving is not None:
            await self._stop_leading(*self._serving)
        try:
            if self._member is not None and self._replica is not None and not self._stopped.is_set():
                self._member.close()
                self._replica.applier.settle()
        except SyncFailedError as error:
            self._fail(error)
        finally:
            self.kill()

    async def _stop_leading(self, node: LeaderNode, leader: Leader) -> None:
        """Hand over quickly if the followers can serve without this member. Otherwise complete the broker's work."""
        member = self._member
        assert member is not None
        assert member.handover is not None
        resign = partial(member.hand_over, leader, is_leaving=True)
        has_enough_followers = len(leader.stored.cluster.in_sync) > self.config.cluster_min_in_sync
        if self.config.controlled_shutdown_enable and has_enough_followers:
            await node.prepare_handover()
            if not leader.is_closed and member.handover.begin():
                await node.hand_over(resign)
                return
        await node.stop()
        leader.wait_followers_informed(_INFORM_FOLLOWERS_S)
        if self.config.controlled_shutdown_enable:
            resign()

    def kill(self) -> None:
        """Drop every socket immediately, without responding or syncing, as a crash would."""
        for task in (self._roles, self._handover):
            if task is not None:
                task.cancel()
        if self._following is not None:
            self._following.kill()
        if self._serving is not None:
            node, leader = self._serving
            leader.resign()  # releases the broker's threads, which `kill` waits for
            node.kill()
        self._resources.close()
        self._stopped.set()

    def _fail(self, error: Exception) -> None:
        if not self._stopped.is_set():
            self._failure = error
            if _is_bug(error):
                _logger.critical("node %d stops after an unexpected error", self.node_id, exc_info=error)
            if isinstance(error, SyncFailedError) and not isinstance(error, DeposedError):
                advice = record_sync_failure(OsFilesystem(), self._root, str(error))
                self._failure = UnsafeDiskError(f"a sync failed: {error}", hint=advice)
            self.kill()

    async def wait_stopped(self) -> None:
        """Wait until the member has stopped, for any reason.

        Raises:
            MemberStoppedError: it stopped itself. The message gives the reason.
            UnsafeDiskError: that reason is a failed sync, so it must not start again before a remount.
        """
        await self._stopped.wait()
        if isinstance(self._failure, UnsafeDiskError):
            raise self._failure
        if self._failure is not None:
            hint = getattr(self._failure, "hint", "") or (_BUG_HINT if _is_bug(self._failure) else _DISK_HINT)
            raise MemberStoppedError(f"node {self.node_id} stopped: {self._failure}", hint=hint) from self._failure


def _is_bug(error: Exception) -> bool:
    return isinstance(error, InvariantError) or not isinstance(error, ExactlogError | OSError)


def _call_soon[T](loop: asyncio.AbstractEventLoop, function: Callable[[T], None], argument: T) -> None:
    with suppress(RuntimeError):  # the loop is closed, so the member has been killed
        loop.call_soon_threadsafe(function, argument)


def _listen(host: str, port: int) -> socket.socket:
    try:
        return socket.create_server((host, port), family=socket.AF_INET6 if ":" in host else socket.AF_INET)
    except OSError as error:
        raise ListenError(
            f"cannot listen on {print_address(host, port)} (cluster.listen): {error.strerror or error}",
            hint="Give each member on this machine its own cluster.listen port.",
        ) from error
