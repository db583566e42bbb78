"""Three `exactlog serve` processes that form a cluster, set up with the command line."""

import os
import subprocess
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from types import TracebackType
from typing import Self

from demo.ports import reserve_ports
from demo.served_broker import EXACTLOG, ServedBroker
from demo.story import DemoFailedError
from exactlog.cluster.admin import read_state
from exactlog.cluster.protocol.state_store import EtcdStateStore

NODE_IDS = (1, 2, 3)
WAIT_SECONDS_MAX = 90
HANDOVER = "controlled.shutdown.enable"
"""Off unless it is set, because a successor would change its files after `stop` has stopped the leader."""


class ServedCluster:
    """As a context manager, it waits until all members are in sync, and always ends their processes.

    Args:
        settings: configuration keys for each node id.
        command_prefixes: for each node id, a command that runs `exactlog serve`, such as `ip netns exec NAME`.
        source: a folder with another release's `exactlog` package, which the members and commands then run.
        kill_at: a fault point at which node 1, the first leader, kills itself in its first run.

    Attributes:
        members: the processes, by node id.
        source: a change applies to later commands, and to the members that `start_with` starts.
    """

    def __init__(
        self,
        folder: Path,
        etcd_url: str,
        *,
        name: str = "default",
        settings: Mapping[int, Mapping[str, str]] | None = None,
        command_prefixes: Mapping[int, Sequence[str]] | None = None,
        source: Path | None = None,
        kill_at: str | None = None,
    ) -> None:
        self.source = source
        self._kill_at = kill_at
        self._etcd = ("--etcd", etcd_url, "--name", name)
        self._store = EtcdStateStore(etcd_url, name, timeout_s=10)
        self.directories = {node_id: folder / f"node-{node_id}" for node_id in NODE_IDS}
        self._folder = folder
        self._command_prefixes = command_prefixes or {}
        shared = {"cluster.etcd": etcd_url, "cluster.name": name, "cluster.listen": "127.0.0.1:0", HANDOVER: "false"}
        self._keys = {node_id: {**shared, **(settings or {}).get(node_id, {})} for node_id in NODE_IDS}
        ports = zip(NODE_IDS, reserve_ports(len(NODE_IDS)), strict=True)
        self.members = {node_id: self._new_member(node_id, port) for node_id, port in ports}

    @property
    def _environment(self) -> dict[str, str]:
        return {} if self.source is None else {"PYTHONPATH": str(self.source)}

    def _new_member(self, node_id: int, port: int) -> ServedBroker:
        return ServedBroker(
            self.directories[node_id],
            log=self._folder / f"node-{node_id}.log",
            port=port,
            environment=self._environment,
            command=(*self._command_prefixes.get(node_id, ()), str(EXACTLOG)),
            options=[f"--set={key}={value}" for key, value in self._keys[node_id].items()],
        )

    def start_with(self, node_id: int, changes: Mapping[str, str]) -> None:
        """Start a stopped member with changed configuration keys."""
        self._keys[node_id].update(changes)
        self.members[node_id] = self._new_member(node_id, self.members[node_id].port)
        self.members[node_id].start()

    def __enter__(self) -> Self:
        try:
            for node_id, member in self.members.items():
                self.register("init" if node_id == NODE_IDS[0] else "join", node_id)
                member.start(kill_at=self._kill_at if node_id == NODE_IDS[0] else None)
            self.wait_in_sync()
        except BaseException:
            self._kill_all()
            raise
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._kill_all()

    def _kill_all(self) -> None:
        for member in self.members.values():
            member.kill()

    def register(self, command: str, node_id: int, *options: str) -> None:
        """Run `exactlog cluster init` or `join` on a member's directory."""
        self._run(command, "--data-dir", str(self.directories[node_id]), "--node-id", str(node_id), *options)

    def hand_over(self, node_id: int) -> None:
        """Run `exactlog cluster handover`."""
        self._run("handover", str(node_id))

    def upgrade(self) -> None:
        """Run `exactlog cluster upgrade`."""
        self._run("upgrade")

    def _run(self, command: str, *options: str) -> None:
        done = subprocess.run(
            [EXACTLOG, "cluster", command, *self._etcd, *options],
            capture_output=True,
            text=True,
            check=False,
            env=os.environ | self._environment,
        )
        if done.returncode:
            raise DemoFailedError(f"exactlog cluster {command} failed: {done.stderr}")

    @property
    def bootstrap_servers(self) -> str:
        return ",".join(f"{self._keys[n].get('host', '127.0.0.1')}:{member.port}" for n, member in self.members.items())

    @property
    def leader(self) -> int | None:
        """The node id of the leader that etcd names."""
        cluster = read_state(self._store).cluster
        leader = cluster.member(cluster.leader)
        return None if leader is None else leader.node_id

    @property
    def in_sync(self) -> list[int]:
        cluster = read_state(self._store).cluster
        return [member.node_id for member in cluster.members if member.directory_id in cluster.in_sync]

    def wait_in_sync(self) -> int:
        """Wait until all members are in sync, and return the leader's node id."""
        deadline = time.monotonic() + WAIT_SECONDS_MAX
        while self.in_sync != list(NODE_IDS) or (leader := self.leader) is None:
            if time.monotonic() > deadline:
                raise DemoFailedError(f"after {WAIT_SECONDS_MAX} s, only nodes {self.in_sync} are in sync")
            time.sleep(0.05)
        return leader

    def stop(self) -> None:
        """Shut the members down, the leader first, so that the followers apply everything that it wrote."""
        leader = self.wait_in_sync()
        for node_id in sorted(NODE_IDS, key=lambda each: each != leader):
            self.members[node_id].stop()
