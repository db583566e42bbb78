"""One seed: its backlog, its workers, and the check of each call."""

import random
import sqlite3
import threading
import time
from collections import Counter, deque
from concurrent.futures import ThreadPoolExecutor
from tempfile import TemporaryDirectory
from uuid import uuid4

from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, NewTopic

from exactlog.eos import Processor
from tests.simulation.search import MEMORY_FOLDER

PROTOCOLS = {
    "eager": {},
    "cooperative": {"partition.assignment.strategy": "cooperative-sticky"},
    "consumer": {"group.protocol": "consumer", "group.remote.assignor": "range"},
}
owned = threading.local()
"""Its `keys` are the partitions of the worker on this thread."""
_TIMEOUT_S = 60
_DAY_MS = 86_400_000


class Run:
    """A record is identified by its timestamp, which is unique, and grows within each partition."""

    def __init__(self, seed, address, *, stall_s):
        self.seed = seed
        self.protocol = list(PROTOCOLS)[seed % len(PROTOCOLS)]
        self.group = f"order-{seed}-{uuid4().hex[:6]}"
        self.counts = Counter()
        self.failures = []
        self._chance = chance = random.Random(seed)
        self._kafka = {"bootstrap.servers": address, "log_level": 0}
        self._stall_s = stall_s
        self._topics = [f"{self.group}-{name}" for name in "abc"[: chance.randint(2, 3)]]
        self._keys = [(topic, index) for index in range(chance.randint(1, 3)) for topic in self._topics]
        # Overtaken records that are hours old would be a backfill, which has no order. Other seeds must not find one.
        self._may_overtake = chance.random() < 0.6
        self._unhandled = {key: deque() for key in self._keys}
        self._hidden = {}  # the records behind an open transaction
        self._errors = {}  # by the record, in the order in which it raises them
        self._held = set()
        self._has_database = chance.random() < 0.3
        self._lock = threading.Lock()
        self._handled = 0
        self._slow_until = 0

    def run(self):
        admin = AdminClient(self._kafka)
        kept = {"retention.ms": "-1"}  # Apache Kafka would delete a backlog of this age
        topics = [NewTopic(each, self._keys[-1][1] + 1, config=kept) for each in self._topics]
        for request in admin.create_topics(topics).values():
            request.result()
        upstream = self._write_backlog()
        readable = sum(map(len, self._unhandled.values()))
        workers = []
        with TemporaryDirectory(dir=MEMORY_FOLDER) as folder, ThreadPoolExecutor(8) as threads:
            try:
                self._join(workers, threads, folder)
                for count in sorted(self._chance.sample(range(readable), self._chance.randint(0, 3))):
                    self._wait_for(count, workers)
                    self._rebalance(workers, threads, folder)
                self._wait_for(readable, workers)
                if self._hidden:
                    with self._lock:
                        self._unhandled |= self._hidden
                    total = readable + sum(map(len, self._hidden.values()))
                    upstream.commit_transaction(_TIMEOUT_S)
                    self._wait_for(total, workers)
            finally:
                for worker, _ in workers:
                    worker.stop()
        for request in admin.delete_topics(self._topics).values():
            request.result()

    def _write_backlog(self):
        """Return the transactional producer, whose last transaction may be open."""
        chance = self._chance
        batches = self._kafka | {"batch.num.messages": chance.choice([7, 50, 500])}
        plain = Producer(batches | {"enable.idempotence": True})
        upstream = Producer(batches | {"transactional.id": self.group, "transaction.timeout.ms": 600_000})
        upstream.init_transactions(_TIMEOUT_S)
        weights = [chance.choice([0, 1, 30, 30]) if index else 30 for index in range(len(self._keys))]
        value = b"x" * chance.choice([10, 10, 300, 8_000])
        step_ms = 1_000 if self._may_overtake else 600_000
        at_ms = int(time.time() * 1000) - 20 * _DAY_MS
        outcomes = chance.choices(["plain", "committed", "aborted"], [2, 2, 1], k=chance.randint(1, 5))
        outcomes.insert(0, "plain")
        if self._may_overtake and chance.random() < 0.5:
            outcomes += ["open", "plain"]
        for outcome in outcomes:
            producer = plain if outcome == "plain" else upstream
            if producer is upstream:
                upstream.begin_transaction()
            keys = chance.choices(self._keys, weights, k=chance.randint(3, 60 if len(value) > 300 else 300))
            for key in [chance.choice(self._keys)] * 3 if outcome == "open" else keys:
                at_ms += step_ms
                producer.produce(key[0], value, partition=key[1], timestamp=at_ms)
                if outcome != "aborted":
                    self._expect(key, at_ms, is_hidden=outcome == "open")
            assert not producer.flush(_TIMEOUT_S)
            if outcome in {"committed", "aborted"}:
                (upstream.commit_transaction if outcome == "committed" else upstream.abort_transaction)(_TIMEOUT_S)
            self.counts[f"{outcome} writes"] += 1
        if not self._hidden:  # the markers of a transaction can follow its commit's response, but not this one
            Producer(self._kafka | {"transactional.id": self.group}).init_transactions(_TIMEOUT_S)
        return upstream

    def _expect(self, key, at_ms, *, is_hidden):
        if is_hidden or key in self._hidden:
            self._hidden.setdefault(key, deque()).append(at_ms)
        else:
            self._unhandled[key].append(at_ms)
        kinds = [ConnectionError, ValueError] * self._may_overtake + [sqlite3.OperationalError] * self._has_database
        if kinds and self._chance.random() < 0.006:
            self._errors[at_ms] = [self._chance.choice(kinds)] * self._chance.randint(1, 2)

    def _join(self, workers, threads, folder):
        chance = self._chance
        fetches = {"max.partition.fetch.bytes": chance.choice([1_000, 20_000, 1_000_000])}
        fetches |= {"queued.min.messages": chance.choice([10, 20_000]), "fetch.wait.max.ms": chance.choice([20, 500])}
        worker = Processor(
            self._kafka | PROTOCOLS[self.protocol] | fetches,
            group=self.group,
            topics=self._topics,
            handle=self._handle,
            wait_on=ConnectionError,
            batch_records_max=chance.choice([20, 1_000]),
            database=f"sqlite:///{folder}/shop.db" if self._has_database else None,
        )
        workers.append((worker, threads.submit(worker.run)))

    def _rebalance(self, workers, threads, folder):
        """Add, remove or replace a worker, and slow the calls down so that the backlog outlasts the rebalance."""
        self.counts["rebalances"] += 1
        self._slow_until = self._handled + 100
        if self._chance.random() < 0.5:
            worker, running = workers.pop(self._chance.randrange(len(workers)))
            worker.stop()
            running.result()
            if workers:
                return
        self._join(workers, threads, folder)

    def _wait_for(self, count, workers):
        handled, deadline = -1, 0
        while self._handled < count:
            if self._handled > handled:
                handled, deadline = self._handled, time.monotonic() + self._stall_s
            if time.monotonic() > deadline:
                raise AssertionError(f"it has stalled: {[worker.status().waiting_for for worker, _ in workers]}")
            for _, running in workers:
                if running.done():
                    running.result()
            time.sleep(0.02)

    def _handle(self, record, _transaction):
        key, at_ms = (record.topic(), record.partition()), record.timestamp()[1]
        if self._handled < self._slow_until:
            time.sleep(0.01)
        with self._lock:
            queue = self._unhandled[key]
            if not queue or at_ms < queue[0]:
                self.counts["repeated calls"] += 1
                return
            self._check_order(key, at_ms)
            if errors := self._errors.get(at_ms):
                raise self._failure(key, errors.pop())
            queue.popleft()
            self._handled += 1
            self._held.discard(key)

    def _failure(self, key, kind):
        error = kind("planted")
        if kind is sqlite3.OperationalError:
            self.counts["database outages"] += 1
            error.sqlite_errorcode = sqlite3.SQLITE_IOERR
        else:
            self.counts["holds"] += 1
            self._held.add(key)
        return error

    def _check_order(self, key, at_ms):
        """No older record may wait in this worker's partitions, or under the same number with a range assignor.

        With a database, one worker has them all. A record that waits for its retry may be overtaken by a minute.
        """
        for other, queue in self._unhandled.items():
            is_own = other in owned.keys or self._has_database
            is_related = is_own or (other[1] == key[1] and self.protocol != "cooperative")
            may_pass = other in self._held and (not is_own or at_ms <= queue[0] + 60_000)
            if queue and queue[0] < at_ms and (other == key or (is_related and not may_pass)):
                self.failures.append(f"{key} at {at_ms} has overtaken {other} at {queue[0]}")
