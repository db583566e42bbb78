"""Real clients that write transactions, fence zombies and copy through consumer groups, while a history is recorded."""

import itertools
import re
import threading
import time
from contextlib import closing, suppress
from random import Random

from confluent_kafka import OFFSET_BEGINNING, Consumer, TopicPartition

from exactlog.testing.history_format import (
    NOT_SAID,
    Begin,
    Done,
    End,
    Failed,
    Init,
    Initialised,
    Poll,
    Polled,
    Send,
    Sent,
    Unknown,
)
from tests.conformance.clients.adapters import CLIENTS
from tests.conformance.clients.client_interface import Copying
from tests.conformance.clients.copiers import Copier

WRITTEN, ZOMBIES, PARTITIONS = "written", "zombies", 2
PAUSE_S = 0.2
TIMEOUT_MS = 600_000  # no transaction may end by its timeout, because that would hide a failure to fence
FENCED = re.compile("fenced|producer.?epoch|old epoch", re.IGNORECASE)


class Loop:
    """A thread that repeats `step` until `stop`.

    Attributes:
        progress: the number of successful steps.
    """

    def __init__(self, name):
        self.name = name
        self.progress = 0
        self._failure = None
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)

    def start(self):
        self._thread.start()

    def _run(self):
        try:
            while not self._stopping.is_set():
                self.progress += self.step()
        except BaseException as error:  # noqa: BLE001  `check` raises it
            self._failure = error

    def check(self):
        """Raise the error that ended the thread, if any."""
        if self._failure is not None:
            raise self._failure

    def stop(self):
        self._stopping.set()
        self._thread.join()
        self.check()


class RecordedProducer:
    """A client's transactional producer. Each method records its request and outcome, and returns whether it succeeded.

    Attributes:
        error: the last error.
    """

    def __init__(self, recorder, transactional_id):
        self._recorder = recorder
        self.transactional_id = transactional_id
        self._producer = self._transaction = self.error = None

    def _call(self, kind, call, success, **fields):
        op = self._recorder.request(kind(op=self._recorder.next_op(), worker=self.transactional_id, **fields))
        try:
            call()
        except Exception as error:  # noqa: BLE001  each client has its own exception types
            self.error = f"{type(error).__name__}: {error}"
            self._recorder.outcome(Unknown(op=op, error=self.error))
            return False
        self._recorder.outcome(success(op=op))
        return True

    def open(self, client):
        def initialize():
            self._producer = client.transactional(self.transactional_id, timeout_ms=TIMEOUT_MS)

        def success(op):
            return Initialised(op=op, producer_id=NOT_SAID, producer_epoch=NOT_SAID)

        return self._call(Init, initialize, success, transactional_id=self.transactional_id)

    def write(self, transaction, topic):
        """Begin a transaction, and write a record to each partition."""
        self._transaction, name = transaction, self.transactional_id
        self._recorder.begin(Begin(worker=name, transaction=transaction, transactional_id=name))
        self._producer.begin()
        return all(self._send(topic, partition) for partition in range(PARTITIONS))

    def _send(self, topic, partition):
        value = f"{self.transactional_id} {self._transaction} {partition}"
        fields = {"topic": topic, "partition": partition, "values": (value,), "transaction": self._transaction}
        return self._call(Send, lambda: self._producer.send(topic, partition, value.encode()), Sent, **fields)

    def end(self, *, is_commit):
        call = self._producer.commit if is_commit else self._producer.abort
        return self._call(End, call, Done, transaction=self._transaction, is_commit=is_commit)

    def close(self):
        if self._producer is not None:
            with suppress(Exception):  # a producer that has failed may report its error again
                self._producer.close()


class Writer(Loop):
    """Commits and aborts transactions. After an error it opens a new producer, as an application would."""

    def __init__(self, library, bootstrap_servers, recorder):
        super().__init__(f"{library}-writer")
        self.client = CLIENTS[library].open(bootstrap_servers)
        self._recorder = recorder
        self._choose = Random(library)
        self._names = (f"{library}/{number}" for number in itertools.count())
        self._producer = self._zombie = None
        self._client_lock = threading.Lock()  # the Java and Go programs handle one call at a time

    def step(self):
        time.sleep(PAUSE_S)
        with self._client_lock:
            self._producer = self._producer or self._open(self.name)
            is_commit = self._choose.random() < 0.8
            if self._producer.write(next(self._names), WRITTEN) and self._producer.end(is_commit=is_commit):
                return is_commit
            self._producer.close()
            self._producer = None
            return False

    def _open(self, transactional_id):
        for _ in range(5):
            if (producer := RecordedProducer(self._recorder, transactional_id)).open(self.client):
                return producer
        raise AssertionError(f"cannot initialize {transactional_id}: {producer.error}")

    def open_zombie(self):
        """Leave a transaction open, under a new transactional id."""
        with self._client_lock:
            transaction = next(self._names)
            self._zombie = self._open(f"zombie-{transaction}")
            assert self._zombie.write(transaction, ZOMBIES), self._zombie.error

    def fence_zombie(self):
        """Commit with a successor of the zombie, and check that the zombie cannot commit."""
        with self._client_lock, closing(self._zombie) as zombie, closing(self._open(zombie.transactional_id)) as new:
            assert new.write(next(self._names), ZOMBIES), new.error
            assert not zombie.end(is_commit=True), f"{zombie.transactional_id} committed"
            assert FENCED.search(zombie.error), zombie.error
            assert new.end(is_commit=True), new.error


class GroupCopier(Loop):
    """Copies the written topic through a consumer group and transactions. A process that exits is restarted."""

    def __init__(self, library, bootstrap_servers):
        super().__init__(f"{library}-copier")
        self._command = CLIENTS[library].copy_command(bootstrap_servers)
        self._how = Copying(source=WRITTEN, target=self.name, group=self.name, transactional_id=self.name, each=200)
        self._copier = None
        self.restarts = []

    def step(self):
        self._copier = self._copier or Copier(self._command, self._how)
        try:
            self._copier.copy_some()
        except (AssertionError, BrokenPipeError) as error:
            self.restarts.append(str(error)[-400:])
            self._copier = None
            return False
        time.sleep(PAUSE_S)
        return True

    def stop(self):
        self._stopping.set()
        while self._thread.is_alive():
            if (copier := self._copier) is not None:
                copier.kill()
            self._thread.join(0.1)
        self.check()


class Reader(Loop):
    """Records what a read_committed consumer receives while the faults happen."""

    def __init__(self, bootstrap_servers, recorder):
        super().__init__("reader")
        self._recorder = recorder
        self._consumer = Consumer({"bootstrap.servers": bootstrap_servers, "group.id": self.name, "log_level": 0})
        self._consumer.assign([TopicPartition(WRITTEN, index, OFFSET_BEGINNING) for index in range(PARTITIONS)])

    def step(self):
        if (message := self._consumer.poll(PAUSE_S)) is None:
            return False
        op, where = self._recorder.next_op(), {"topic": WRITTEN, "partition": message.partition()}
        self._recorder.request(Poll(op=op, worker=self.name, session=self.name, is_committed=True, **where))
        if message.error() is not None:
            self._recorder.outcome(Failed(op=op, error=message.error().name()))
            return False
        self._recorder.outcome(Polled(op=op, records=((message.offset(), message.value().decode()),)))
        return True
