"""One seed: an application, two relay processes and a broker, with faults between its writes.

Each record's value starts with a serial number, and one writer commits them in that order. So the log is right if each
key's numbers rise, and if it has every committed one that was not discarded or reported as lost. A processor
must also see each key's numbers rise across the two topics that reject nothing.
"""

import multiprocessing
import os
import shutil
import signal
import threading
import time
from collections import Counter, defaultdict
from contextlib import closing, suppress
from itertools import count
from random import Random

from exactlog.eos import LogChangedError, Processor, RecordFailedError
from exactlog.testing import Broker
from tests.conformance.eos.outboxes import Shop, alter
from tests.simulation.outbox import relay_program
from tests.support.waiting import wait_until

_PROCESSES = multiprocessing.get_context("forkserver")
_PROCESSES.set_forkserver_preload([relay_program.__name__, "psycopg"])
_MERGED = ("prices", "usage")
_TOPICS = ("orders", "files", *_MERGED)
_REQUESTS = ("InitProducerId", "AddPartitionsToTxn", "Produce", "EndTxn")
_CONFIG = {"flush.mode": "none", "offsets.topic.num.partitions": 1, "transaction.state.log.num.partitions": 1}
_STEPS = 10
_FREEZE_S_MAX = 1.5


class Seed:
    """`server` is a running PostgreSQL, or None for SQLite."""

    def __init__(self, seed, folder, server):
        self.counts = Counter()
        self.log_file = folder / "relays.log"
        self._random, self._folder, self._server = Random(seed), folder, server
        self._shop = Shop(server.create_database() if server else f"sqlite:///{folder}/shop.db")
        self._broker = Broker(folder / "data", config=_CONFIG)
        self._relays = []
        self._serials = count()
        self._required, self._optional = set(), set()
        self._ids = set()
        self._may_stop = self._has_stopped = False

    def run(self):
        """Raises `AssertionError` or `TimeoutError` if the seed fails."""
        is_over = threading.Event()
        thawing = threading.Thread(target=self._thaw, args=[is_over])
        self._shop.outbox.create_tables()
        self._broker.start()
        try:
            thawing.start()
            for topic in _TOPICS:
                self._broker.create_topic(topic, 2, {"max.message.bytes": 2_000})
            faults = [self.lose_responses, self.reject_a_topic, self.crash_the_broker, self.discard_a_row]
            faults += [self.restore_the_database, self.restore_the_log]
            for fault in self._random.choices(faults, [6, 2, 2, 2, 1.5, 1.5], k=_STEPS):
                self._note(fault.__name__)
                fault()
                self._work()
            self._broker.faults.clear()
            wait_until(lambda: self._supervise(is_calm=True) or not self._needlessly_held())
            for topic in _TOPICS:
                alter(self._broker, topic, {"max.message.bytes": "100000"})
            wait_until(lambda: self._supervise(is_calm=True) or self._shop.outbox.backlog().rows == 0)
            assert not self._missing(), f"lost: {sorted(self._missing())}"
            self._check_merged_order()
        finally:
            is_over.set()
            thawing.join()
            self._kill_relays()
            self._broker.stop()
            self.counts.update(word for word in self.log_file.read_text().split() if word in {"SIGKILL", "SIGSTOP"})

    def lose_responses(self):
        lose = self._random.choice([self._broker.faults.drop_response, self._broker.faults.drop])
        lose(self._random.choice(_REQUESTS), times=self._random.randint(1, 3))

    def reject_a_topic(self):
        error = self._random.choice(["INVALID_RECORD", "TOPIC_AUTHORIZATION_FAILED"])
        self._broker.faults.fail("Produce", error, topic="files", times=self._random.randint(1, 5))

    def crash_the_broker(self):
        self._broker.kill()
        self._broker.restart()

    def discard_a_row(self):
        for row in self._shop.outbox.backlog().rejected[:1]:
            found = self._shop.execute(f"SELECT value FROM exactlog_outbox WHERE number = {row.number}")
            if self._shop.outbox.discard(row.number):
                self._required.remove(int(found[0][0]))
                self._note("discarded rows")

    def restore_the_database(self):
        self._kill_relays()
        backup, required, ids = self._shop.copy(self._server), set(self._required), set(self._ids)
        self._work()
        self._kill_relays()
        self._optional |= self._required - required
        self._shop, self._ids, later, self._required = backup, ids, self._required - required, required
        self._write()
        is_reported = self._settle()
        assert is_reported or not later & self._published(), "the log is ahead of the database, and no relay said so"

    def restore_the_log(self):
        kept, data, backup = self._published(), self._folder / "data", self._folder / "backup"
        self._broker.kill()
        shutil.copytree(data, backup)
        self._broker.restart()
        self._work()
        self._broker.kill()
        shutil.rmtree(data)
        backup.rename(data)
        self._may_stop = True
        self._broker.restart()
        self._work()
        is_reported, missing = self._settle(), self._missing()
        assert is_reported or not missing, f"lost in silence: {sorted(missing)}"
        assert not missing & kept, f"lost although the backup has them: {sorted(missing & kept)}"
        self._required -= missing

    def _settle(self):
        """Do what an operator does after a restore, and return whether a relay has reported it."""
        self._kill_relays()
        self._broker.faults.clear()
        relay = relay_program.relay_of(self._shop.url, self._broker.bootstrap_servers)
        self._may_stop, has_stopped, self._has_stopped = False, self._has_stopped, False
        with suppress(RecordFailedError):
            try:
                relay.run(follow=False)
            except LogChangedError:
                has_stopped = True
                self._note("reported restores")
                relay.run(follow=False, accept_loss=True)
        return has_stopped

    def _work(self):
        for _ in range(4):
            self._supervise()
            self._write()
            time.sleep(self._random.uniform(0, 0.25))

    def _write(self):
        random, sent, ids = self._random, set(), set()
        with closing(self._shop.connect()) as db:
            for _ in range(random.randint(1, 10)):
                topic, key, serial = random.choice(_TOPICS), random.choice([*"abcd", None]), next(self._serials)
                value = str(serial).ljust(3_000 if topic not in _MERGED and random.random() < 0.02 else 0)
                change = (topic, key, random.randrange(30))
                is_new = self._shop.outbox.send(db, topic, value, key=key, id=change[2])
                assert is_new == (change not in self._ids | ids), f"send returned {is_new} for {change}"
                ids.add(change)
                sent |= {serial} if is_new else set()
            if random.random() < 0.9:
                db.commit()
                self._required |= sent
                self._ids |= ids
                self.counts["rows"] += len(sent)

    def _published(self):
        """Return the serial numbers in the log, after checking that none is repeated, out of order or uncommitted."""
        by_key = defaultdict(list)
        for topic in _TOPICS:
            for record in self._broker.records(topic, timeout_s=60):
                by_key[topic, record.key].append(int(record.value))
        serials = Counter(serial for each in by_key.values() for serial in each)
        assert all(each == sorted(each) for (_, key), each in by_key.items() if key), f"reordered: {by_key}"
        assert max(serials.values(), default=1) == 1, f"doubled: {serials.most_common(3)}"
        assert serials.keys() <= self._required | self._optional, "a rolled-back or discarded row is in the log"
        return set(serials)

    def _check_merged_order(self):
        by_key = defaultdict(list)

        def note(record, _):
            by_key[record.key()].append(int(record.value()))

        Processor(self._broker.bootstrap_servers, group="books", topics=_MERGED, handle=note).run(follow=False)
        assert all(each == sorted(each) for key, each in by_key.items() if key), f"merged out of order: {by_key}"
        self.counts["merged rows"] += sum(map(len, by_key.values()))

    def _missing(self):
        waiting = {int(value) for (value,) in self._shop.execute("SELECT value FROM exactlog_outbox")}
        return self._required - waiting - self._published()

    def _needlessly_held(self):
        """Return the waiting rows that fit their topic, and follow no oversized row of their key."""
        blocked, held = set(), []
        statement = "SELECT number, topic, key, length(value) FROM exactlog_outbox ORDER BY number"
        for number, topic, key, size in self._shop.execute(statement):
            if size > 2_000:
                blocked.add((topic, key))
            elif key is None or (topic, key) not in blocked:
                held.append(number)
        return held

    def _supervise(self, *, is_calm=False):
        for relay in [each for each in self._relays if each.exitcode is not None]:
            self._relays.remove(relay)
            self._check_exit(relay)
        while len(self._relays) < 2:
            # A generator of its own keeps the seed's later choices independent of how many relays have died.
            random = Random(f"{self._random.getstate()[1][-1]} {self.counts['relays']}")
            signals = {random.randrange(40): signal.SIGSTOP, random.randrange(60): signal.SIGKILL}
            batch_rows = random.choice([2, 5, 10_000])
            arguments = [self._shop.url, self._broker.bootstrap_servers, batch_rows, {} if is_calm else signals]
            relay = _PROCESSES.Process(target=relay_program.main, args=[*arguments, self.log_file])
            relay.start()
            self._relays.append(relay)
            self.counts["relays"] += 1

    def _check_exit(self, relay):
        if relay.exitcode == relay_program.LOG_CHANGED and self._may_stop:
            self._has_stopped = True
        else:
            assert relay.exitcode == -signal.SIGKILL, f"a relay has ended with code {relay.exitcode}"

    def _kill_relays(self):
        relays, self._relays = self._relays, []
        for relay in relays:
            relay.kill()
        for relay in relays:
            relay.join()
            self._check_exit(relay)

    def _thaw(self, is_over):
        while not is_over.wait(_FREEZE_S_MAX):
            for relay in list(self._relays):
                with suppress(ProcessLookupError):
                    os.kill(relay.pid, signal.SIGCONT)

    def _note(self, step):
        self.counts[step] += 1
        with self.log_file.open("a") as log:
            print(time.strftime("%F %T"), step, file=log)
