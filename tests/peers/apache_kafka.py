"""A real Apache Kafka on loopback ports, in temporary folders: one KRaft node, or a cluster of three.

Maven downloads the jars into `.cache/`. A single node keeps Kafka's defaults, except those that need several nodes.
"""

import base64
import os
import signal
import uuid
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import ClassVar

from demo.ports import reserve_ports
from tests.peers.jars import jars_of_pom
from tests.peers.java_server import JavaServer
from tests.peers.probe import StartTimes, wait_for_metadata
from tests.peers.toolchain import require_tools, run_tool

KAFKA_VERSION = "4.4.0"

JAVA_OPTIONS = (
    "-server",
    "-XX:+UseG1GC",
    "-XX:MaxGCPauseMillis=20",
    "-XX:InitiatingHeapOccupancyPercent=35",
    "-XX:+ExplicitGCInvokesConcurrent",
    "-Djava.awt.headless=true",
)
"""The JVM options of Kafka's own start script."""

LOGGING = """\
Configuration:
  Appenders:
    File: {{name: F, fileName: "{folder}/server.log", PatternLayout: {{pattern: "[%d] %p %m (%c)%n"}}}}
  Loggers:
    Root: {{level: INFO, AppenderRef: {{ref: F}}}}
"""


def kafka_jars() -> Path:
    """Return the folder with Apache Kafka's jars, which Maven downloads on first use.

    Raises:
        PeerMissingError: Java or Maven is not installed.
        RuntimeError: Maven failed.
    """
    require_tools("java", "mvn")
    pom = Path(__file__).with_name("apache_kafka_pom.xml")
    return jars_of_pom(f"apache-kafka-{KAFKA_VERSION}", pom, f"-Dkafka.version={KAFKA_VERSION}")


class ApacheKafka(JavaServer):
    """A context manager for one running broker.

    Attributes:
        java_options: the JVM options of all instances. They default to those of Kafka's own start script.
        usual_properties: broker properties for all instances, in addition to those that a single node needs.
        bootstrap_servers: the address for clients.
        port: the loopback port.
        start_times: the time from process start to the first responses.
    """

    name = "Apache Kafka"
    logs = ("stdout.log", "server.log")
    stop_seconds = 30
    java_options: ClassVar[Sequence[str]] = JAVA_OPTIONS
    usual_properties: ClassVar[Mapping[str, str]] = {}

    bootstrap_servers: str
    port: int
    start_times: StartTimes

    def __init__(
        self, *, heap: str = "512m", properties: Mapping[str, str] | None = None, more_options: Sequence[str] = ()
    ) -> None:
        super().__init__()
        self._heap = heap
        self._more_options = more_options
        self._properties = dict(properties or {})
        self._command: list[str] = []

    def jars(self) -> Path:
        """See `JavaServer`."""
        return kafka_jars()

    def start(self, jars: Path, folder: Path) -> None:
        """See `JavaServer`."""
        self._start(jars, folder, _cluster_id(), *reserve_ports(2))

    def _start(self, jars: Path, folder: Path, cluster_id: str, port: int, controller_port: int) -> None:
        self.port = port
        self.bootstrap_servers = f"127.0.0.1:{self.port}"
        properties = folder / "server.properties"
        properties.write_text(self._server_properties(controller_port))
        (folder / "log4j2.yaml").write_text(LOGGING.format(folder=folder))
        java = ["java", f"-Dlog4j2.configurationFile={folder}/log4j2.yaml", "-cp", f"{jars}/*"]
        java[1:1] = self.java_options
        run_tool([*java, "kafka.tools.StorageTool", "format", "-t", cluster_id, "-c", properties])
        java[1:1] = [f"-Xms{self._heap}", f"-Xmx{self._heap}", *self._more_options]
        self._command = [*java, "kafka.Kafka", str(properties)]
        self._run()

    def kill_and_restart(self) -> None:
        """Send SIGKILL, then restart with the same folder and port.

        Raises:
            NoResponseError: the broker did not restart.
        """
        self.kill()
        self.restart()

    def has_skipped_markers(self) -> bool:
        """Return whether the broker has ended a transaction without its markers, which leaves it hanging for good.

        After a kill, Kafka 4.4 resends the markers of a transaction that was ending. If the controller fences the old
        registration at that moment, the partitions have no leader, and the coordinator takes them for deleted.
        """
        return "likely deleted already and hence can be skipped" in Path(f"{self._folder}/server.log").read_text()

    def restart(self) -> None:
        """Start a killed broker again, with the same folder and port."""
        self._run()

    def _run(self) -> None:
        self.run(self._command)
        self.start_times = wait_for_metadata(self.port, pid=self.pid)

    def _server_properties(self, controller_port: int) -> str:
        properties = {
            "process.roles": "broker,controller",
            "node.id": "1",
            "controller.quorum.voters": f"1@127.0.0.1:{controller_port}",
            "listeners": f"PLAINTEXT://127.0.0.1:{self.port},CONTROLLER://127.0.0.1:{controller_port}",
            "advertised.listeners": f"PLAINTEXT://127.0.0.1:{self.port}",
            "inter.broker.listener.name": "PLAINTEXT",
            "controller.listener.names": "CONTROLLER",
            "listener.security.protocol.map": "CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT",
            "log.dirs": f"{self._folder}/data",
            "num.partitions": "1",
            "offsets.topic.replication.factor": "1",
            "transaction.state.log.replication.factor": "1",
            "transaction.state.log.min.isr": "1",
            "share.coordinator.state.topic.replication.factor": "1",
            "share.coordinator.state.topic.min.isr": "1",
            "group.initial.rebalance.delay.ms": "0",
        }
        properties |= {**self.usual_properties, **self._properties}
        return "".join(f"{key}={value}\n" for key, value in properties.items())


CLUSTER_PROPERTIES = {
    "default.replication.factor": "3",
    "min.insync.replicas": "2",
    "offsets.topic.replication.factor": "3",
    "offsets.topic.num.partitions": "3",
    "transaction.state.log.replication.factor": "3",
    "transaction.state.log.min.isr": "2",
    "transaction.state.log.num.partitions": "3",
    # Detect a dead broker within seconds, and keep the heaps small.
    "broker.heartbeat.interval.ms": "500",
    "broker.session.timeout.ms": "5000",
    "replica.lag.time.max.ms": "8000",
    "log.cleaner.dedupe.buffer.size": "4194304",
}


class ClusterNode(ApacheKafka):
    """A broker and controller of a cluster. `ports` has the client port and the controller port of each node id."""

    def __init__(self, node_id: int, cluster_id: str, ports: Mapping[int, Sequence[int]], *, heap: str) -> None:
        voters = ",".join(f"{voter}@127.0.0.1:{controller}" for voter, (_, controller) in ports.items())
        properties = CLUSTER_PROPERTIES | {"node.id": str(node_id), "controller.quorum.voters": voters}
        super().__init__(heap=heap, properties=properties)
        port, controller_port = ports[node_id]
        self._identity = (cluster_id, port, controller_port)

    def start(self, jars: Path, folder: Path) -> None:
        """See `JavaServer`."""
        self._start(jars, folder, *self._identity)

    @contextmanager
    def stopped(self, how: signal.Signals) -> Iterator[None]:
        """Keep the node down for the block: SIGTERM shuts it down cleanly, SIGKILL kills it, SIGSTOP freezes it."""
        assert self._process is not None
        os.kill(self.pid, how)
        if how is not signal.SIGSTOP:
            self._process.wait(timeout=120)
        try:
            yield
        finally:
            if how is signal.SIGSTOP:
                os.kill(self.pid, signal.SIGCONT)
            else:
                self._run()


@contextmanager
def three_broker_cluster(*, heap: str = "256m") -> Iterator[dict[int, ClusterNode]]:
    """Run three nodes with replication factor 3 and min.insync.replicas=2, and yield them by node id."""
    free, cluster_id = iter(reserve_ports(6)), _cluster_id()
    ports = {node_id: (next(free), next(free)) for node_id in (1, 2, 3)}
    nodes = {node_id: ClusterNode(node_id, cluster_id, ports, heap=heap) for node_id in ports}
    with ExitStack() as stack:
        with ThreadPoolExecutor() as pool:  # no node comes up before a quorum runs
            list(pool.map(stack.enter_context, nodes.values()))
        for node in nodes.values():
            stack.callback(node.kill)  # a clean shutdown of the last nodes would wait for the lost quorum
        yield nodes


def _cluster_id() -> str:
    """Return a random cluster id in Kafka's format: 16 bytes in URL-safe Base64, without a leading dash."""
    while True:
        text = base64.urlsafe_b64encode(uuid.uuid4().bytes).decode().rstrip("=")
        if not text.startswith("-"):
            return text
