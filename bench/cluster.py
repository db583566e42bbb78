"""Benchmark a cluster of three members on one machine.

kill:       the time from a SIGKILL of the leader to each client's next committed transaction.
freeze:     the same after a SIGSTOP. Clients wait for their own request timeouts, and "inf" means over 100 s.
throughput: transactions per second, compared with a single node and with three Apache Kafka brokers.
create:     the time to create a topic with 3,000 partitions, compared with a single node.
"""

import argparse
import itertools
import os
import signal
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager
from pathlib import Path
from uuid import uuid4

from confluent_kafka.admin import AdminClient
from confluent_kafka.cimpl import NewTopic

from bench.report import describe_machine
from bench.systems import EXACTLOG_COMMIT, KAFKA_HEAP, remove_at_exit
from bench.transactions import NO_END, TransactionCase, run_loadgen
from bench.workloads import MeasurementError
from demo.etcd import Etcd, EtcdMissingError, find_etcd
from demo.served_cluster import ServedCluster
from tests.peers import PROJECT, PeerMissingError
from tests.peers.apache_kafka import KAFKA_VERSION, three_broker_cluster
from tests.peers.go_programs import build_go_program
from tests.peers.java_programs import java_client_cases

SECTIONS = ("kill", "freeze", "throughput", "create")
CREATED_PARTITIONS = 3_000
TOPIC = "commits"
RECOVERY_SECONDS_MAX = 100
COMMITS_TO_RECOVER = 5  # the first commits that are reported after a fault may have been acknowledged before it
CASES = (
    TransactionCase("raw", "TV2", producers=50, partitions=4),
    TransactionCase("raw", "TV2", producers=200, partitions=10),
    TransactionCase("franz-go", "TV2", producers=1, partitions=1),
)
CLUSTER, SINGLE, KAFKA = "three members", "single node", "three Kafka brokers"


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

        The result is infinite if the client does not recover in time.

        Raises:
            MeasurementError: the client exited.
        """
        while len(after := [each for each in self.times if each > fault_at]) < COMMITS_TO_RECOVER:
            if self._process.poll() is not None:
                raise MeasurementError(f"{self._log.stem} exited: {self._log.read_text(errors='replace')[-2000:]}")
            if time.monotonic() > fault_at + RECOVERY_SECONDS_MAX:
                return float("inf")
            time.sleep(0.05)
        _, resumed_at = max(itertools.pairwise([fault_at, *after]), key=lambda pair: pair[1] - pair[0])
        return resumed_at - fault_at

    def close(self) -> None:
        self._process.kill()
        self._process.wait()
        self._reader.join()


def client_commands(loadgen: Path, address: str) -> dict[str, list[str]]:
    franz = [str(loadgen), "commits", "-broker", address, "-topic", TOPIC]
    python = [sys.executable, "-m", "bench.commit_loop"]
    return {
        "franz-go, 100 ms backoff": [*franz, "-retry", "100ms"],
        "franz-go": franz,
        "librdkafka": [*python, "librdkafka", address, TOPIC],
        "Java": [*java_client_cases(KAFKA_VERSION), address, "commits", TOPIC],
        "aiokafka": [*python, "aiokafka", address, TOPIC],
    }


def new_folder() -> Path:
    folder = Path(tempfile.mkdtemp(prefix="exactlog-bench-"))
    remove_at_exit(folder)
    return folder


@contextmanager
def three_members() -> Iterator[ServedCluster]:
    folder = new_folder()
    with Etcd(find_etcd(), folder) as etcd, ServedCluster(folder, etcd.url) as cluster:
        yield cluster


def measure_failovers(loadgen: Path, how: signal.Signals, *, runs: int) -> dict[str, list[float]]:
    """Send a signal to the leader while all clients commit, and return each client's recovery times."""
    with three_members() as cluster, ExitStack() as stack:
        admin = AdminClient({"bootstrap.servers": cluster.bootstrap_servers, "log_level": 0})
        admin.create_topics([NewTopic(TOPIC, 1, 3)])[TOPIC].result(RECOVERY_SECONDS_MAX)
        logs, loops = new_folder(), {}
        for name, command in client_commands(loadgen, cluster.bootstrap_servers).items():
            loops[name] = CommitLoop(command, logs / f"{name}.log")
            stack.callback(loops[name].close)
        results: dict[str, list[float]] = {name: [] for name in loops}
        for run in range(1, runs + 1):
            leader, now = cluster.members[cluster.wait_in_sync()], time.monotonic()
            for name, loop in loops.items():
                if loop.seconds_to_recover(now) > RECOVERY_SECONDS_MAX:
                    raise MeasurementError(f"{name} does not commit on a healthy cluster")
            fault_at = time.monotonic()
            os.kill(leader.ready["pid"], how)
            for name, loop in loops.items():
                results[name].append(loop.seconds_to_recover(fault_at))
            print(f"  {how.name} {run}:", *(f"{each[-1]:.1f}" for each in results.values()), file=sys.stderr)
            leader.kill()
            leader.start()
    return results


def print_failovers(title: str, results: Mapping[str, Sequence[float]]) -> None:
    print(f"\n{title:<40}{'min':>8}{'median':>8}{'max':>8}")
    for name, seconds in results.items():
        print(f"{name:<40}{min(seconds):>8.1f}{statistics.median(seconds):>8.1f}{max(seconds):>8.1f}")


@contextmanager
def _members_address() -> Iterator[str]:
    with three_members() as cluster:
        yield cluster.bootstrap_servers


@contextmanager
def _single_address() -> Iterator[str]:
    with EXACTLOG_COMMIT.start() as system:
        yield system.address


@contextmanager
def _kafka_address() -> Iterator[str]:
    with three_broker_cluster(heap=KAFKA_HEAP) as nodes:
        yield ",".join(node.bootstrap_servers for node in nodes.values())


def measure_throughput(
    loadgen: Path, start: Callable[[], AbstractContextManager[str]], *, replicas: int, warm_up_s: float, seconds: float
) -> list[float]:
    """Start a system, warm it up with the first case, and return the transactions per second of each case."""
    with start() as address:

        def run(case: TransactionCase, duration_s: float) -> float:
            os.sync()  # dirty pages from earlier runs must not slow this one
            command = [str(loadgen), "txn", "-broker", address, "-topic", uuid4().hex, "-replicas", str(replicas)]
            limits = ("-n", str(NO_END), "-max", f"{duration_s}s")
            return float(run_loadgen([*command, *case.options, *limits], case.name)["ops_per_s"])

        run(CASES[0], warm_up_s)
        return [run(case, seconds) for case in CASES]


def compare_throughput(loadgen: Path, arguments: argparse.Namespace) -> None:
    systems = {CLUSTER: (_members_address, 3, 2), SINGLE: (_single_address, 1, 2)}
    if not arguments.no_peer:
        systems[KAFKA] = (_kafka_address, 3, arguments.kafka_warm_up)
    rates = {
        name: measure_throughput(loadgen, start, replicas=replicas, warm_up_s=warm_up_s, seconds=arguments.seconds)
        for name, (start, replicas, warm_up_s) in systems.items()
    }
    print(f"\n{'transactions/s (ratio of three members)':<40}", *(f"{name:>20}" for name in rates))
    for index, case in enumerate(CASES):
        own, *others = (each[index] for each in rates.values())
        cells = [f"{own:,.0f}", *(f"{other:,.0f} ({own / other:.2f}x)" for other in others)]
        print(f"{case.name:<40}", *(f"{cell:>20}" for cell in cells))


def measure_creation(start: Callable[[], AbstractContextManager[str]]) -> float:
    """Start a system, and return the seconds that it takes to create one large topic."""
    with start() as address:
        admin = AdminClient({"bootstrap.servers": address, "log_level": 0})
        admin.create_topics([NewTopic("first", 1)])["first"].result(RECOVERY_SECONDS_MAX)
        os.sync()
        began, wide = time.monotonic(), NewTopic("wide", CREATED_PARTITIONS)
        admin.create_topics([wide], operation_timeout=600, request_timeout=600)["wide"].result()
        return time.monotonic() - began


def compare_creation() -> None:
    own, single = measure_creation(_members_address), measure_creation(_single_address)
    print(f"\n{f'seconds to create {CREATED_PARTITIONS:,} partitions':<40}{CLUSTER:>20}{SINGLE:>20}")
    print(f"{'':<40}{f'{own:.1f} ({own / single:.2f}x)':>20}{single:>20.1f}")


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", choices=SECTIONS, action="append", help="run only this section; may be repeated")
    parser.add_argument("--kills", type=int, default=10, metavar="N", help="number of leaders to kill (default 10)")
    parser.add_argument("--seconds", type=float, default=5, help="duration of each throughput case (default 5)")
    parser.add_argument(
        "--kafka-warm-up", type=float, default=45, metavar="SECONDS", help="load before Kafka is measured (default 45)"
    )
    parser.add_argument("--no-peer", action="store_true", help="skip Apache Kafka")
    arguments = parser.parse_args()
    if arguments.kills < 1 or min(arguments.seconds, arguments.kafka_warm_up) <= 0:
        parser.error("--kills, --seconds and --kafka-warm-up must be positive")
    return arguments


def main() -> int:
    arguments = parse_arguments()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # unwind, so that the servers are stopped
    sections = arguments.only or SECTIONS
    print(*(f"{key}: {value}" for key, value in describe_machine().items()), sep="\n")
    try:
        if "create" in sections:
            compare_creation()
        if set(sections) == {"create"}:
            return 0
        loadgen = build_go_program(PROJECT / "bench" / "loadgen")
        if "kill" in sections:
            results = measure_failovers(loadgen, signal.SIGKILL, runs=arguments.kills)
            print_failovers(f"SIGKILL to next commit, s ({arguments.kills} runs)", results)
        if "freeze" in sections:
            print_failovers("SIGSTOP to next commit, s (1 run)", measure_failovers(loadgen, signal.SIGSTOP, runs=1))
        if "throughput" in sections:
            compare_throughput(loadgen, arguments)
    except (PeerMissingError, EtcdMissingError, MeasurementError) as error:
        print(f"bench: {error}", file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
