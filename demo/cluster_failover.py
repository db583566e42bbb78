"""Runs transactions on three members, kills the leader, and checks that nothing was lost or duplicated."""

import filecmp
import itertools
import sys
import threading
import time
from pathlib import Path
from types import TracebackType
from typing import Any, Self

from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, TopicPartition

from demo.etcd import Etcd, find_etcd
from demo.preparation import temporary_folder
from demo.served_cluster import WAIT_SECONDS_MAX, ServedCluster
from demo.story import DemoFailedError, Story, run_to_end

TOPICS = ("debits", "credits")
TRANSACTIONS_PER_STEP = 300


class Transfers:
    """A thread that commits numbered transactions until it is closed. Each writes its number to both topics.

    Attributes:
        commit_times: the monotonic time at which each transaction was acknowledged.
    """

    def __init__(self, bootstrap_servers: str) -> None:
        self._producer = Producer(
            {
                "bootstrap.servers": bootstrap_servers,
                "transactional.id": "transfers",
                "linger.ms": 0,
                "retry.backoff.max.ms": 100,
                "reconnect.backoff.max.ms": 100,
                "socket.timeout.ms": 3_000,
                "request.timeout.ms": 3_000,
                "metadata.recovery.strategy": "none",
                "log_level": 0,
            }
        )
        self.commit_times: list[float] = []
        self._closing = threading.Event()
        self._failure: KafkaException | None = None
        self._thread = threading.Thread(target=self._run, daemon=True)

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._closing.set()
        if kind is None:
            self._thread.join(WAIT_SECONDS_MAX)
            if self._failure is not None or self._thread.is_alive():
                raise DemoFailedError(f"the last transaction did not end: {self._failure}")

    def wait_for(self, count: int) -> None:
        """Wait until `count` more transactions have committed."""
        wanted, deadline = len(self.commit_times) + count, time.monotonic() + WAIT_SECONDS_MAX
        while len(self.commit_times) < wanted:
            if self._failure is not None or time.monotonic() > deadline:
                raise DemoFailedError(f"transactions stopped after {len(self.commit_times)}: {self._failure}")
            time.sleep(0.01)

    def longest_pause(self, first: int) -> float:
        """Return the longest time between two commits, from transaction number `first` on."""
        return max(later - earlier for earlier, later in itertools.pairwise(self.commit_times[first:]))

    def _run(self) -> None:
        try:
            self._producer.init_transactions(WAIT_SECONDS_MAX)
            while not self._closing.is_set():
                if self._transfer(str(len(self.commit_times)).encode()):
                    self.commit_times.append(time.monotonic())
        except KafkaException as error:
            self._failure = error

    def _transfer(self, value: bytes) -> bool:
        """Return whether the transaction committed. If it was aborted, the caller repeats it."""
        self._producer.begin_transaction()
        try:
            for topic in TOPICS:
                self._producer.produce(topic, value, partition=0)
            self._producer.commit_transaction()
        except KafkaException as error:
            if not error.args[0].txn_requires_abort():
                raise
            self._producer.abort_transaction()
            return False
        return True


def read_numbers(bootstrap_servers: str, topic: str) -> list[int]:
    """Return the committed values of a topic's first partition."""
    consumer = Consumer(
        {"bootstrap.servers": bootstrap_servers, "group.id": "check", "enable.partition.eof": True, "log_level": 0}
    )
    numbers: list[int] = []
    try:
        consumer.assign([TopicPartition(topic, 0, 0)])
        while (message := consumer.poll(WAIT_SECONDS_MAX)) is not None:
            error = message.error()
            if error is None:
                numbers.append(int(message.value() or b""))
            elif error.code() == KafkaError._PARTITION_EOF:  # noqa: SLF001  its documented name
                return numbers
    finally:
        consumer.close()
    raise DemoFailedError(f"cannot read topic {topic} to its end")


def _count_identical_files(directories: list[Path]) -> int:
    first, *others = directories
    names = [path.relative_to(first) for path in first.glob("topic=*/**/*") if path.is_file()]
    for other, name in itertools.product(others, names):
        if not (other / name).is_file() or not filecmp.cmp(first / name, other / name, shallow=False):
            raise DemoFailedError(f"{name} differs between {first.name} and {other.name}")
    return len(names)


def run(story: Story) -> dict[str, Any]:
    story.title("exactlog: three members, one etcd, and a leader that is killed")
    story.step("Start etcd and three members")
    with (
        temporary_folder(story) as folder,
        Etcd(find_etcd(), folder) as etcd,
        ServedCluster(folder, etcd.url) as cluster,
    ):
        old = cluster.wait_in_sync()
        story.detail(f"node {old} leads; nodes {cluster.in_sync} are in sync")
        story.step("Commit transactions that write to two topics")
        with Transfers(cluster.bootstrap_servers) as transfers:
            transfers.wait_for(TRANSACTIONS_PER_STEP)
            story.step(f"Kill node {old} with SIGKILL")
            before = len(transfers.commit_times) - 1
            cluster.members[old].kill()
            transfers.wait_for(TRANSACTIONS_PER_STEP)
            pause = transfers.longest_pause(before)
            story.detail(f"node {cluster.leader} took over; the next transaction committed after {pause:.1f} s")
            story.step(f"Restart node {old}")
            cluster.members[old].start()
            cluster.wait_in_sync()
            story.detail(f"it caught up; nodes {cluster.in_sync} are in sync")
        story.step("Read both topics, and compare the members' files")
        count = len(transfers.commit_times)
        for topic in TOPICS:
            if read_numbers(cluster.bootstrap_servers, topic) != list(range(count)):
                raise DemoFailedError(f"topic {topic} does not hold each of the {count} transactions exactly once")
        cluster.stop()
        files = _count_identical_files(list(cluster.directories.values()))
    story.summarize("Failover", f"{pause:.1f} s without a commit")
    story.summarize("Transactions", f"{count:,} acknowledged, none lost, none duplicated")
    story.summarize("Replicas", f"{files:,} files, byte-identical on all three members")
    return {"transactions": count, "failover_seconds": round(pause, 2), "identical_files": files}


if __name__ == "__main__":
    sys.exit(run_to_end(run, target="demo-cluster"))
