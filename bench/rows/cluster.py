"""A cluster of three members on one machine: transactions and failover."""

import itertools
import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from functools import cache, partial
from pathlib import Path
from typing import Final

from bench.harness.loads import (
    FIFTY_PRODUCERS,
    ONE_CLIENT,
    Transactions,
    create_topic,
    loadgen_program,
    on,
    open_transactions,
)
from bench.harness.rows import VALUE, Figures, MeasurementError, Row, Run, Session, Side
from bench.harness.systems import KAFKA_HEAP, exactlog, new_folder
from demo.etcd import Etcd, find_etcd, three_etcd_members
from demo.served_cluster import HANDOVER, NODE_IDS, ServedCluster
from tests.peers import PROJECT
from tests.peers.apache_kafka import KAFKA_VERSION, three_broker_cluster
from tests.peers.java_programs import java_client_cases

TOPIC = "commits"
CLIENTS = ("franz-go", "librdkafka", "Java", "aiokafka")
OPEN_CLIENTS = ("franz-go", "librdkafka")
SINGLE = "A single node"
RECOVERY_SECONDS_MAX = 100
CLIENT_AGE_S = 7  # a new franz-go client would not refresh its metadata for 5 s (MetadataMinAge)
COMMITS_TO_RECOVER = 5  # the first commits that are reported after a fault may have been acknowledged before it


class CommitLoop:
    """A client process that prints a line for each committed transaction.

    Attributes:
        times: the monotonic time of each line.
    """

    def __init__(self, command: Sequence[str], log: Path) -> None:
        with log.open("ab") as errors:
            self._process = subprocess.Popen(
                command, cwd=PROJECT, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=errors
            )
        self._log = log
        self.times: list[float] = []
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()

    def _read(self) -> None:
        assert self._process.stdout is not None
        with self._process.stdout as lines:
            for _ in lines:
                self.times.append(time.monotonic())

    def seconds_to_recover(self, fault_at: float) -> float:
        """Wait for commits after a fault, and return the time from the fault to the end of the longest pause.

        Raises:
            MeasurementError: the client exited, or did not recover in time.
        """
        while len(after := [each for each in self.times if each > fault_at]) < COMMITS_TO_RECOVER:
            if self._process.poll() is not None:
                raise MeasurementError(f"{self._log.stem} exited: {self._log.read_text(errors='replace')[-2000:]}")
            if time.monotonic() > fault_at + RECOVERY_SECONDS_MAX:
                raise MeasurementError(f"{self._log.stem} did not commit for {RECOVERY_SECONDS_MAX} s")
            time.sleep(0.05)
        _, resumed_at = max(itertools.pairwise([fault_at, *after]), key=lambda pair: pair[1] - pair[0])
        return resumed_at - fault_at

    def close(self) -> None:
        self._process.kill()
        self._process.wait()
        self._reader.join()


def _client_command(client: str, address: str) -> list[str]:
    if client == "franz-go":
        return [str(loadgen_program()), "commits", "-broker", address, "-topic", TOPIC]
    if client == "Java":
        return [*java_client_cases(KAFKA_VERSION), address, "commits", TOPIC]
    return [sys.executable, "-m", "bench.programs.commit_loop", client, address, TOPIC]


@contextmanager
def three_members(*, source: Path | None = None, hands_over: bool = False) -> Iterator[ServedCluster]:
    """Run a new cluster with its own etcd, optionally from the `src` folder of another checkout."""
    settings = {node_id: {HANDOVER: str(hands_over).lower()} for node_id in NODE_IDS}
    folder = new_folder()
    with (
        Etcd(find_etcd(), folder) as etcd,
        ServedCluster(folder, etcd.url, settings=settings, source=source) as cluster,
    ):
        yield cluster


@cache
def _cluster(session: Session) -> ServedCluster:
    return session.enter_context(three_members())


@cache
def _clients(session: Session) -> dict[str, CommitLoop]:
    address, logs, loops = _cluster(session).bootstrap_servers, new_folder(), {}
    create_topic(address, TOPIC)
    for client in CLIENTS:
        loops[client] = CommitLoop(_client_command(client, address), logs / f"{client}.log")
        session.callback(loops[client].close)
    return loops


def _failover(how: signal.Signals, session: Session) -> Run:
    """Each round signals the leader while all clients commit, and returns each client's pause in seconds."""
    cluster, loops = _cluster(session), _clients(session)

    def run(_seconds: float) -> Figures:
        time.sleep(session.size(CLIENT_AGE_S, quick=0))  # the previous failover also refreshed the metadata
        leader, now = cluster.members[cluster.wait_in_sync()], time.monotonic()
        for loop in loops.values():
            loop.seconds_to_recover(now)  # waits until the client commits on the healthy cluster
        fault_at = time.monotonic()
        os.kill(leader.ready["pid"], how)
        pauses = {client: loop.seconds_to_recover(fault_at) for client, loop in loops.items()}
        leader.kill()
        leader.start()
        return pauses

    return run


def _failover_rows(name: str, how: signal.Signals) -> Iterator[Row]:
    """A frozen leader keeps its connections open, so clients wait for their own timeouts of up to 80 s."""
    side, is_kill = partial(_failover, how), how is signal.SIGKILL
    for client in CLIENTS:
        yield Row(
            f"cluster-{name}-{client.lower()}",
            f"{how.name} of the leader to the next commit, {client}",
            "s",
            side,
            figures=(client, client),
            is_default=is_kill,
            rounds_max=Row.rounds_max if is_kill else 1,
        )


def _lose_machines(session: Session, _seconds: float) -> Figures:
    """Freeze a follower together with its member of etcd, ten times. Return the longest pause of the commits."""
    folder = new_folder()
    pauses = []
    with ExitStack() as running:
        etcds = running.enter_context(three_etcd_members(find_etcd(), folder))
        cluster = running.enter_context(ServedCluster(folder, ",".join(etcd.url for etcd in etcds)))
        create_topic(cluster.bootstrap_servers, TOPIC)
        command = _client_command("librdkafka", cluster.bootstrap_servers)
        loop = running.enter_context(closing(CommitLoop(command, folder / "client.log")))
        for _ in range(session.size(10, quick=1)):
            follower = cluster.wait_in_sync() % len(NODE_IDS) + 1
            process_id = cluster.members[follower].ready["pid"]
            loop.seconds_to_recover(time.monotonic())
            os.kill(process_id, signal.SIGSTOP)
            etcds[follower - 1].send_signal(signal.SIGSTOP)
            pauses.append(loop.seconds_to_recover(time.monotonic()))
            os.kill(process_id, signal.SIGCONT)
            etcds[follower - 1].send_signal(signal.SIGCONT)
            cluster.wait_in_sync()
            cluster.hand_over(follower)  # so each machine is lost in turn, and no follower waits for a backoff
    return {VALUE: max(pauses)}


def _failover_with_open_transactions(session: Session, _seconds: float) -> Figures:
    """Kill the leader of a new cluster, and return the time until each client commits again."""
    with three_members() as cluster, ExitStack() as stack:
        address = cluster.bootstrap_servers
        create_topic(address, TOPIC)
        open_transactions(address, session.size(10_000, quick=100), replicas=3)
        loops = {}
        for client in OPEN_CLIENTS:
            loops[client] = CommitLoop(_client_command(client, address), new_folder() / f"{client}.log")
            stack.callback(loops[client].close)
        leader = cluster.members[cluster.wait_in_sync()]
        for loop in loops.values():
            loop.seconds_to_recover(time.monotonic())
        time.sleep(session.size(CLIENT_AGE_S, quick=0))
        fault_at = time.monotonic()
        leader.kill()
        return {client: loop.seconds_to_recover(fault_at) for client, loop in loops.items()}


def _open_rows() -> Iterator[Row]:
    def side(session: Session) -> Run:
        return partial(_failover_with_open_transactions, session)

    for client in OPEN_CLIENTS:
        work = f"SIGKILL of the leader to the next commit, with 10,000 open transactions, {client}"
        yield Row(f"cluster-open-{client}", work, "s", side, figures=(client, client))


def _three_kafka_brokers(session: Session) -> str:
    nodes = session.enter_context(three_broker_cluster(heap=KAFKA_HEAP))
    address = ",".join(node.bootstrap_servers for node in nodes.values())
    FIFTY_PRODUCERS(address, 2 * session.options.warm_up_s, replicas=3)
    return address


def _on_members(load: Transactions) -> Side:
    return on(lambda session: _cluster(session).bootstrap_servers, partial(load, replicas=3))


def _throughput_row(name: str, producers: str, load: Transactions) -> Row:
    work = f"Transactions on three members, {producers}"
    return Row(f"cluster-throughput-{name}", work, "txn/s", _on_members(load), on(exactlog(), load), SINGLE)


# The clients of the failover rows keep committing until the session ends, so those rows are the last.
ROWS: Final = (
    *_open_rows(),
    _throughput_row("many", "200 franz-go clients on ten partitions", Transactions(200, 10)),
    _throughput_row("one", "one franz-go client", ONE_CLIENT),
    Row(
        "cluster-kafka",
        "Transactions on three members, 50 producers",
        "txn/s",
        _on_members(FIFTY_PRODUCERS),
        on(_three_kafka_brokers, partial(FIFTY_PRODUCERS, replicas=3)),
        "Three Kafka brokers, no sync",
        is_default=False,
    ),
    Row(
        "cluster-lost-machine",
        "SIGSTOP of a follower and its etcd member to the next commit, worst of ten",
        "s",
        lambda session: partial(_lose_machines, session),
        rounds_max=1,
        is_default=False,
    ),
    *_failover_rows("kill", signal.SIGKILL),
    *_failover_rows("freeze", signal.SIGSTOP),
)
