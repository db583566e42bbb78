"""The roles in a workload: transactional and plain writers, exactly-once copiers, readers and an auditor."""

from collections.abc import Sequence

from exactlog.testing.history import Recorder
from exactlog.testing.history_format import NOT_SAID, Place, PlaceOffset
from exactlog.testing.workloads.calls import NOBODY
from exactlog.testing.workloads.workers import PAUSE, Steps, Worker, Writer

SMALL_FETCH_BYTES = (1, 200, 500, 1000, 100_000)
"""Fetch size limits that return one batch, several batches or all of them."""
_TRIES_TO_TAKE_OVER = 5


class TransactionalWriter(Writer):
    """Writes multi-partition transactions and ends them in every possible way.

    It commits, aborts, abandons a transaction, writes after being fenced, or tries to abort after committing.
    """

    def __init__(
        self,
        name: str,
        recorder: Recorder,
        *,
        seed: int,
        version: int,
        topic_partitions: Sequence[Place],
        patience: float = 0.7,
    ) -> None:
        super().__init__(name, recorder, seed=seed, version=version, patience=patience)
        self._topic_partitions = topic_partitions
        self.transactional_id = name

    def rounds(self, count: int) -> Steps[None]:
        """Run `count` transactions."""
        for _ in range(count):
            if self._producer is NOBODY and not (yield from self.init(self.transactional_id)):
                continue
            yield from self._round()

    def _round(self) -> Steps[None]:
        transaction = self.begin()
        is_whole = yield from self._write(transaction)
        if not is_whole:
            if self.choose.random() < 0.5:
                yield from self.end(transaction, is_commit=False)
            self.give_up_producer()  # a new epoch fences the requests still in flight
            return
        chance = self.choose.random()
        if chance < 0.55:
            yield from self.end(transaction, is_commit=True)
        elif chance < 0.6:
            yield from self._contradict(transaction)
        elif chance < 0.85:
            yield from self.end(transaction, is_commit=False)
        elif chance < 0.93:
            yield from self._be_fenced(transaction)
        else:
            self.give_up_producer()  # abandoned: the next producer epoch aborts it

    def _write(self, transaction: str) -> Steps[bool]:
        for _ in range(self.choose.randint(1, 4)):
            values = self.new_values(self.choose.randint(1, 3))
            if not (yield from self.send(self.choose.choice(self._topic_partitions), values, transaction=transaction)):
                return False
        return True

    def _contradict(self, transaction: str) -> Steps[None]:
        """Commit, then try to abort the same transaction with the old epoch."""
        old = self._producer
        if not (yield from self.end(transaction, is_commit=True)):
            return
        successor, sequences = self._producer, self._sequences
        self._producer = old
        yield from self.end(transaction, is_commit=False)
        if self._version >= 2:
            self._producer, self._sequences = successor, sequences

    def _be_fenced(self, transaction: str) -> Steps[None]:
        """Start a new producer epoch and write with it, then try to continue with the fenced one."""
        old = self._producer
        if not (yield from self.init(self.transactional_id)):
            return
        between = self.begin()
        is_whole = yield from self._write(between)
        successor, sequences = self._producer, self._sequences
        self._producer, self._sequences = old, {}
        yield from self.send(self._topic_partitions[0], self.new_values(1), transaction=transaction)
        yield from self.end(transaction, is_commit=True)
        self._producer, self._sequences = successor, sequences
        if not is_whole or not (yield from self.end(between, is_commit=True)):
            self.give_up_producer()


class PlainWriter(Writer):
    """Writes without transactions, either idempotently or without a producer id."""

    def __init__(
        self,
        name: str,
        recorder: Recorder,
        *,
        seed: int,
        version: int,
        topic_partitions: Sequence[Place],
        is_idempotent: bool,
        patience: float = 0.7,
    ) -> None:
        super().__init__(name, recorder, seed=seed, version=version, patience=patience)
        self._topic_partitions = topic_partitions
        self._is_idempotent = is_idempotent

    def rounds(self, count: int) -> Steps[None]:
        """Write `count` batches."""
        for _ in range(count):
            if self._is_idempotent and self._producer is NOBODY and not (yield from self.init(None)):
                continue
            values = self.new_values(self.choose.randint(1, 3))
            if not (yield from self.send(self.choose.choice(self._topic_partitions), values)):
                self.give_up_producer()


class Copier(Writer):
    """Copies one topic to another, committing the copies and its offsets in one transaction."""

    def __init__(
        self,
        name: str,
        recorder: Recorder,
        *,
        seed: int,
        version: int,
        group: str,
        source: Sequence[Place],
        target: Sequence[Place],
        patience: float = 0.7,
    ) -> None:
        super().__init__(name, recorder, seed=seed, version=version, patience=patience)
        self._group = group
        self._source = source
        self._target = target
        self._positions: dict[Place, int] | None = None
        self.transactional_id = name

    def rounds(self, count: int) -> Steps[None]:
        """Poll `count` times, and copy each non-empty result in a transaction."""
        for number in range(count):
            if self._producer is NOBODY:
                self._positions = None  # the previous transaction may or may not have committed
                if not (yield from self.init(self.transactional_id)):
                    continue
            if self._positions is None:
                self._positions = yield from self.read_offsets(self._group, self._source, is_stable=True)
                if self._positions is None:
                    continue
            yield from self._copy(number)

    def _copy(self, number: int) -> Steps[None]:
        assert self._positions is not None
        topic_partition = self.choose.choice(self._source)
        position = max(self._positions[topic_partition], 0)
        session = f"{self.name}/{number}"
        bytes_max = self.choose.choice(SMALL_FETCH_BYTES)
        polled = yield from self.poll(session, topic_partition, position, is_committed=True, bytes_max=bytes_max)
        self._positions[topic_partition] = polled.next_position
        if not polled.records:
            return
        transaction = self.begin()
        is_whole = yield from self._write(transaction, topic_partition, [offset for offset, _ in polled.records])
        reached = (PlaceOffset(topic_partition.topic, topic_partition.partition, polled.next_position),)
        if is_whole:
            is_whole = yield from self.send_offsets(self._group, reached, transaction=transaction)
        is_commit = is_whole and self.choose.random() < 0.8
        has_ended = yield from self.end(transaction, is_commit=is_commit)
        if not is_whole or not has_ended:
            self.give_up_producer()
        elif not is_commit:
            self._positions = None

    def _write(self, transaction: str, topic_partition: Place, offsets: Sequence[int]) -> Steps[bool]:
        for first in range(0, len(offsets), 2):
            some = offsets[first : first + 2]
            sources = tuple(PlaceOffset(topic_partition.topic, topic_partition.partition, offset) for offset in some)
            target = self.choose.choice(self._target)
            values = self.new_values(len(some))
            if not (yield from self.send(target, values, transaction=transaction, sources=sources)):
                return False
        return True


class Reader(Worker):
    """Polls random partitions, and occasionally seeks back or requests the end offset."""

    def __init__(
        self, name: str, recorder: Recorder, *, seed: int, topic_partitions: Sequence[Place], is_committed: bool
    ) -> None:
        super().__init__(name, recorder, seed=seed)
        self._topic_partitions = topic_partitions
        self._is_committed = is_committed

    def rounds(self, count: int) -> Steps[None]:
        """Poll `count` times."""
        sessions: dict[Place, tuple[str, int]] = {}
        for number in range(count):
            topic_partition = self.choose.choice(self._topic_partitions)
            session, position = sessions.get(topic_partition, (f"{self.name}/{number}", 0))
            if self.choose.random() < 0.15:
                session, position = f"{self.name}/{number}", self.choose.randint(0, position)
            bytes_max = self.choose.choice(SMALL_FETCH_BYTES)
            polled = yield from self.poll(
                session, topic_partition, position, is_committed=self._is_committed, bytes_max=bytes_max
            )
            sessions[topic_partition] = (session, polled.next_position)
            if self.choose.random() < 0.3:
                yield from self.find_end(topic_partition, is_committed=self._is_committed)


class Auditor(Worker):
    """Reads every log in full, after each crash and at the end."""

    def __init__(
        self, name: str, recorder: Recorder, *, seed: int, topic_partitions: Sequence[Place], groups: Sequence[str]
    ) -> None:
        super().__init__(name, recorder, seed=seed, patience=1)
        self._topic_partitions = topic_partitions
        self._groups = groups

    def read_logs(self, topic_partitions: Sequence[Place]) -> Steps[None]:
        """Read each log in full."""
        for topic_partition in topic_partitions:
            yield from self.read_log(topic_partition)

    def wait_for_stable_ends(self, *, tries_max: int) -> Steps[None]:
        """Wait until each last stable offset reaches the high watermark. If one does not, the checks report it."""
        for topic_partition in self._topic_partitions:
            for _ in range(tries_max):
                stable = yield from self.find_end(topic_partition, is_committed=True)
                high = yield from self.find_end(topic_partition, is_committed=False)
                if stable == high != NOT_SAID:
                    break

    def read_all(self, sources: Sequence[Place], internal: Sequence[Place]) -> Steps[None]:
        """Read all group offsets and logs, then consume each partition from the start and from many other offsets."""
        for group in self._groups:
            yield from self.read_offsets(group, sources, is_stable=True)
        for topic_partition in (*self._topic_partitions, *internal):
            yield from self.read_log(topic_partition, is_final=True)
        for topic_partition in self._topic_partitions:
            yield from self._read_through(topic_partition, is_committed=False)
            yield from self._read_through(topic_partition, is_committed=True)
            yield from self._read_from_everywhere(topic_partition)

    def _read_through(self, topic_partition: Place, *, is_committed: bool) -> Steps[None]:
        session, position = f"{self.name}/{topic_partition}/{is_committed}/{self._recorder.next_op()}", 0
        while True:
            polled = yield from self.poll(session, topic_partition, position, is_committed=is_committed, bytes_max=300)
            if polled.next_position == position:
                return
            position = polled.next_position

    def _read_from_everywhere(self, topic_partition: Place) -> Steps[None]:
        position = 0
        while True:
            session = f"{self.name}/{topic_partition}/{self._recorder.next_op()}"
            polled = yield from self.poll(session, topic_partition, position, is_committed=True, bytes_max=10_000)
            if polled.next_position == position:
                return
            position = min(position + self.choose.randint(1, 3), polled.next_position)


def take_over(names: Sequence[str], recorder: Recorder, *, seed: int, version: int) -> Steps[None]:
    """Initialize a new producer for each transactional id, which ends any transaction left open."""
    for name in names:
        writer = Writer(f"{name}/end", recorder, seed=seed, version=version, patience=1)
        for _ in range(_TRIES_TO_TAKE_OVER):  # the broker may be about to crash
            if (yield from writer.init(name)):
                break
    yield PAUSE
