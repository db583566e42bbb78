"""One seed: its input, its workers, its faults, and the check of its totals."""

import random
import sqlite3
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from tempfile import TemporaryDirectory
from uuid import uuid4

from exactlog.client import TopicPartition
from exactlog.client.offset_reset import ResetTarget, reset_offsets
from exactlog.client.redrive import Redrive
from exactlog.client.redrive_plan import plan_redrive
from exactlog.eos import Processor
from tests.http.support import with_client
from tests.simulation.order.run import PROTOCOLS
from tests.simulation.search import MEMORY_FOLDER

_FAULTS_PER_SEED = 4
_POLL_INTERVAL_MS = 3_000
_CLASSIC = {"session.timeout.ms": _POLL_INTERVAL_MS, "heartbeat.interval.ms": 100}


class Run:
    """An order is identified by its number. Each replay begins an *era*, and each invoice names the era that wrote it.

    In the end, an order must have one invoice from the last replay that covered it, or from a later era.
    """

    def __init__(self, seed, broker, *, stall_s):
        self.protocol = list(PROTOCOLS)[seed % len(PROTOCOLS)]
        self.group = f"replays-{seed}-{uuid4().hex[:6]}"
        self.counts = Counter()
        self.failures = []
        self._chance = chance = random.Random(seed)
        self._start_chance = random.Random(f"starts {seed}")  # the workers' threads use it
        self._broker = broker
        self._stall_s = stall_s
        self._orders, self._returns, self._timeouts, self._invoices, self._letters = (
            f"{self.group}-{name}" for name in ("orders", "returns", "timeouts", "invoices", "failed")
        )
        self._keys = [(self._returns, 0), *((self._orders, index) for index in range(chance.randint(1, 3)))]
        self._has_database = chance.random() < 0.6
        self._steps_s = chance.choice([[], [0.1], [0.1, 0.8]])
        self._era = self._rebuilds = self._calls = 0
        self._is_rewound = self._is_calm = False
        self._covered_in = []  # the era, by the order's number
        self._failures_left = Counter()
        self._hangs_s = []
        self._workers = []

    def run(self):
        for topic in (self._returns, self._invoices, self._letters):
            self._broker.create_topic(topic)
        for topic in (self._orders, self._timeouts):
            self._broker.create_topic(topic, len(self._keys) - 1)
        faults = [self._rewind, self._delete, self._redrive, self._rebalance, self._rebalance, self._hang]
        with TemporaryDirectory(dir=MEMORY_FOLDER) as self._folder, ThreadPoolExecutor(4) as self._threads:
            try:
                self._place(6)
                self._start()
                for fault in self._chance.choices(faults, k=_FAULTS_PER_SEED):
                    self._wait_for([self._orders, self._returns], live_count=10)
                    fault()
                    self._place(3)
                self._finish()
            finally:
                self._stop()
            self._check()

    def start_fault(self):
        """Return "database" or "partition" if an attempt to start a partition must fail for that reason."""
        kinds = ["partition", "database" if self._has_database else None, *[None] * 6]
        if kind := None if self._is_calm else self._start_chance.choice(kinds):
            self.counts["locked databases" if kind == "database" else "unavailable partitions"] += 1
        return kind

    # --- the service ---

    def _handle(self, record, transaction):
        number = int(record.value())
        self._calls += 1
        if self._hangs_s:
            time.sleep(self._hangs_s.pop())
        if record.topic() == self._timeouts:
            entry = f"timeout {number}"
        elif self._failures_left[number] > 0:
            self._failures_left[number] -= 1
            raise ValueError("planted")
        else:
            entry = f"order {number}"
            if number % 3 == 0:
                transaction.send(self._timeouts, record.value(), key=record.value(), headers=record.headers())
        transaction.send(self._invoices, f"{entry} {self._era}")
        if self._has_database:
            transaction.db.execute("INSERT INTO invoices VALUES (?)", [f"{entry} {self._era}"])

    def _database(self):
        return sqlite3.connect(f"{self._folder}/{self._rebuilds}.db")

    def _start(self):
        with closing(self._database()) as database:
            database.execute("CREATE TABLE IF NOT EXISTS invoices (entry)")
        for _ in range(2):
            self._add_worker()

    def _add_worker(self):
        settings = {"log_level": 0, "max.poll.interval.ms": _POLL_INTERVAL_MS, "fetch.wait.max.ms": 50}
        worker = Processor(
            self._broker.client_config()
            | settings
            | PROTOCOLS[self.protocol]
            | ({} if self.protocol == "consumer" else _CLASSIC),
            group=self.group,
            topics=[self._orders, self._returns, self._timeouts],
            handle=self._handle,
            retries=0,
            retry_delays_s=self._steps_s,
            delays_s={self._timeouts: 0.5},
            dead_letter_topic=self._letters,
            database=f"sqlite:///{self._folder}/{self._rebuilds}.db" if self._has_database else None,
        )
        accepts_rewind = self._is_rewound and self._has_database
        self._workers.append((worker, self._threads.submit(worker.run, accept_loss=accepts_rewind)))

    def _stop(self, count=2):
        stopping, self._workers = self._workers[:count], self._workers[count:]
        for worker, _ in stopping:
            worker.stop()
        for _, running in stopping:
            running.result()

    def _place(self, count):
        for _ in range(count):
            number, (topic, index) = len(self._covered_in), self._chance.choice(self._keys)
            self._covered_in.append(0)
            self._failures_left[number] = self._chance.choice([0, 0, 0, 1, 2, 4])
            self._broker.produce(topic, str(number), partition=index)

    def _wait_for(self, topics, *, live_count=0):
        """Wait until the group has consumed some topics, while further orders arrive."""
        calls, deadline = -1, 0
        while True:
            try:
                return self._broker.wait_until_consumed(self.group, topics, timeout_s=0)
            except TimeoutError:
                time.sleep(0.15)
            if (live_count := live_count - 1) >= 0:
                self._place(1)
            if self._calls > calls:
                calls, deadline = self._calls, time.monotonic() + self._stall_s
            statuses = [running.result() if running.done() else worker.status() for worker, running in self._workers]
            assert time.monotonic() < deadline, f"it has stalled: {statuses}"

    def _request(self, work):
        return with_client(self._broker.bootstrap_servers, work)

    # --- faults ---

    def _rewind(self):
        """Only a first replay leaves records out, because a pass does not know what the previous one has replaced."""
        self.counts["rewinds"] += 1
        self._empty_group()
        offsets = self._request(lambda client: client.list_committed_offsets(self.group))
        ends = {key: offsets[key].offset if key in offsets and not self._era else 0 for key in self._keys}
        starts = {key: self._chance.randint(0, end) for key, end in ends.items()}
        targets = {TopicPartition(*key): ResetTarget(offset=offset) for key, offset in starts.items()}
        self._request(lambda client: reset_offsets(client, self.group, targets, is_applied=True))
        self._is_rewound = True
        self._replay(starts)

    def _delete(self):
        self.counts["deleted groups"] += 1
        self._empty_group()
        self._request(lambda client: client.delete_group(self.group))
        self._rebuilds += 1
        self._is_rewound = False
        self._replay(dict.fromkeys(self._keys, 0))

    def _empty_group(self):
        self._stop()
        deadline = time.monotonic() + self._stall_s
        while self._request(lambda client: client.describe_group(self.group)).members:
            assert time.monotonic() < deadline, "a stopped worker is still a member"
            time.sleep(0.1)

    def _replay(self, starts):
        self._era += 1
        for topic in (self._orders, self._returns):
            for record in self._broker.records(topic):
                if record.offset >= starts[topic, record.partition]:
                    self._covered_in[int(record.value)] = self._era
                    self._failures_left[int(record.value)] = self._chance.choice([0, 0, 0, 1, 4])
        self._start()

    def _redrive(self):
        async def redrive(client):
            run = Redrive(client, await plan_redrive(client, self.group, self._letters), lambda _: None)
            await run.apply()
            return run.counts

        counts = self._request(redrive)
        self.counts.update({"redrives": 1, "redriven letters": counts.resent, "replaced letters": counts.expired})

    def _rebalance(self):
        self.counts["rebalances"] += 1
        self._stop(1)
        self._add_worker()

    def _hang(self):
        self.counts["hung workers"] += 1
        self._hangs_s.append(_POLL_INTERVAL_MS / 1000 + 1)

    # --- the end ---

    def _retry_topics(self):
        return [f"{self.group}.exactlog-retry-{step + 1}" for step in range(len(self._steps_s))]

    def _finish(self):
        topics = [self._orders, self._returns, *self._retry_topics(), self._timeouts]
        self._wait_for(topics[:2], live_count=10)
        self._is_calm = True
        self._failures_left.clear()
        for _ in range(2):  # the first wait lets every failed call become a letter, and every pass be stored
            for topic in topics:
                self._wait_for([topic])
            self._redrive()

    def _check(self):
        wanted = [f"order {number}" for number in range(len(self._covered_in))]
        wanted += [f"timeout {number}" for number in range(0, len(self._covered_in), 3)]
        books = {"invoices": [each.value.decode() for each in self._broker.records(self._invoices)]}
        if self._has_database:
            with closing(self._database()) as database:
                books["rows"] = [entry for (entry,) in database.execute("SELECT entry FROM invoices")]
        for name, entries in books.items():
            found = Counter(
                f"{kind} {number}"
                for kind, number, era in map(str.split, entries)
                if int(era) >= self._covered_in[int(number)]
            )
            assert not (missing := Counter(wanted) - found), f"{name} are missing: {self._trace(missing)}"
            assert not (doubled := found - Counter(wanted)), f"{name} are doubled: {self._trace(doubled)}"
        self.counts["orders"] += len(self._covered_in)

    def _trace(self, entries):
        """List the records of some entries' orders, because the timing of a failed seed cannot be repeated."""
        numbers = {entry.split()[1].encode() for entry in entries}
        topics = [self._orders, self._returns, *self._retry_topics(), self._timeouts, self._letters, self._invoices]
        records = [each for topic in topics for each in self._broker.records(topic)]
        traced = [each for each in records if numbers & set(each.value.split()[:2])]
        return "\n".join(map(str, [list(entries), *traced]))
