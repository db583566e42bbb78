"""Real clients with `group.protocol=consumer` (KIP-848) copy a topic exactly once while processes are killed."""

import asyncio
import contextlib
import queue
import threading
import time

import pytest
from confluent_kafka import Producer

from demo.served_broker import ServedBroker
from exactlog.client.adapters import connect
from tests.conformance.clients.adapters import CLIENTS
from tests.conformance.clients.client_interface import Copying
from tests.conformance.clients.copiers import Copier
from tests.peers.gate import skip_without_peer
from tests.support.transactional_clients import consume, consume_decided

PARTITIONS = 4
PATIENCE_S = 120
OPTIONS = (
    *("--set", "group.consumer.heartbeat.interval.ms=200"),
    *("--set", "group.consumer.session.timeout.ms=4000"),
)


class SupervisedCopier(Copier):
    """Runs the next of `interruptions` after the broker has the writes of a transaction and before the commit."""

    interruptions = None

    def __exit__(self, *exception):
        self.kill()
        with contextlib.suppress(BrokenPipeError):  # the permission to commit may be unsent
            self._process.stdin.close()
        super().__exit__(*exception)

    def wait_until_open(self):
        values = super().wait_until_open()
        with contextlib.suppress(queue.Empty):
            self.interruptions.get_nowait()(self)
        return values


class Worker(threading.Thread):
    """Keeps a copier running, as a process supervisor does. A copier exits when its transaction fails."""

    def __init__(self, command, how):
        super().__init__()
        self.commits = 0
        self.interruptions = queue.Queue()
        self._start_copier = lambda: SupervisedCopier(command, how)
        self._copier = None
        self._is_stopping = False

    def run(self):
        while not self._is_stopping:
            with contextlib.suppress(AssertionError, BrokenPipeError), self._start_copier() as self._copier:
                self._copier.interruptions = self.interruptions
                while not self._is_stopping:
                    self._copier.copy_some()
                    self.commits += 1

    def stop(self):
        self._is_stopping = True
        while self.is_alive():
            if self._copier is not None:
                self._copier.kill()
            self.join(0.1)


async def administer(address, call):
    async with connect(f"kafka://{address}") as client:
        return await call(client)


@pytest.mark.peer
@pytest.mark.parametrize("client_id", ["confluent-kafka", "java-4.4", "franz-go"])
def test_two_members_copy_exactly_once_through_member_and_broker_kills(client_id, tmp_path):
    with (
        ServedBroker(tmp_path / "data", log=tmp_path / "log", options=OPTIONS) as broker,
        contextlib.ExitStack() as stack,
    ):
        for topic in ("from", "to"):
            asyncio.run(
                administer(
                    broker.address, lambda client, topic=topic: client.create_topic(topic, partitions=PARTITIONS)
                )
            )
        with skip_without_peer():
            command = CLIENTS[client_id].copy_command(broker.address)
        producer = Producer({"bootstrap.servers": broker.address, "enable.idempotence": True, "log_level": 0})
        sent, workers = [], []

        def feed_until(condition, *, is_feeding=True):
            deadline = time.monotonic() + PATIENCE_S
            while not condition():
                assert time.monotonic() < deadline
                for partition in range(PARTITIONS * is_feeding):
                    sent.append(b"%d" % len(sent))
                    producer.produce("from", sent[-1], partition=partition)
                time.sleep(0.2)

        def feed_until_all_commit():
            before = [worker.commits for worker in workers]
            feed_until(lambda: all(worker.commits > count + 1 for worker, count in zip(workers, before, strict=True)))

        def interrupt(worker, interruption):
            done = threading.Event()
            worker.interruptions.put(lambda copier: (interruption(copier), done.set()))
            feed_until(done.is_set)
            feed_until_all_commit()

        def copied_count():
            offsets = asyncio.run(administer(broker.address, lambda client: client.list_committed_offsets("g")))
            return sum(committed.offset for committed in offsets.values())

        for name in ("one", "two"):
            workers.append(Worker(command, Copying("from", "to", "g", name, group_protocol="consumer")))
            workers[-1].start()
            stack.callback(workers[-1].stop)
            feed_until_all_commit()
        interrupt(workers[0], Copier.kill)
        interrupt(workers[1], lambda _: (broker.kill(), broker.start()))
        assert producer.flush(PATIENCE_S) == 0
        feed_until(lambda: copied_count() == len(sent), is_feeding=False)

        (group,) = asyncio.run(administer(broker.address, lambda client: client.list_groups()))
        assert group.group_type == "consumer"
        expected = [sent[partition::PARTITIONS] for partition in range(PARTITIONS)]
        assert consume_decided(broker.address, "to", partitions=PARTITIONS) == expected
        written = consume(broker.address, "to", partitions=PARTITIONS, isolation_level="read_uncommitted")
        assert sum(map(len, written)) > len(sent), "the killed member left an aborted transaction"
