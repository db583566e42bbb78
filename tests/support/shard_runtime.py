"""A minimal coordinator state machine, and a shard that runs it on a real log."""

import asyncio

from msgspec import Struct

from exactlog.broker.coordinator.loading import load_shard
from exactlog.broker.coordinator.shard_runner import ShardRunner
from exactlog.broker.timers import Timers
from exactlog.core.model.decisions import CancelTimer, Decision, PendingResponse, ProducerIdentity, SetTimer
from exactlog.core.record.control_record_format import TransactionMarker
from tests.support.fake_scheduler import RoundsByHand


class Put(Struct, frozen=True):
    """A record that sets the number for a name. None deletes it."""

    name: str
    number: int | None

    def encode_key(self):
        return self.name.encode()

    def encode_value(self):
        return None if self.number is None else str(self.number).encode()


class Outcome(Struct, frozen=True):
    """A response that carries a number."""

    number: int | None


class Waiter:
    """Records each response, as a number or an error code."""

    def __init__(self):
        self.told = []

    def respond(self, outcome):
        self.told.append(outcome.number)

    def fail(self, error_code):
        self.told.append(error_code)


class Numbers:
    """A state machine that maps names to numbers. A deferred request gets its response when its timer fires.

    Transactional writes are kept per producer. On commit they take effect, even over later plain writes.
    """

    def __init__(self):
        self.head = {}
        self.committed = {}
        self.pending = {}
        self.pending_committed = {}
        self.parked = {}

    def put(self, name, number, waiter, **fields):
        return Decision(records=(Put(name, number),), responses=(PendingResponse(waiter, Outcome(number)),), **fields)

    def get(self, name, waiter):
        return Decision(responses=(PendingResponse(waiter, Outcome(self.head.get(name))),))

    def park(self, name, waiter, delay_ms):
        self.parked[name] = waiter
        return Decision(timers=(SetTimer(name, delay_ms),))

    def unpark(self, name):
        self.parked.pop(name)
        return Decision(timers=(CancelTimer(name),))

    def time_out(self, key, *, now_ms):
        return self.put(key, 0, self.parked.pop(key))

    def _take(self, numbers, pending, record, producer_id):
        if producer_id is not None:
            pending.setdefault(producer_id, {})[record.name] = record.number
        elif record.number is None:
            numbers.pop(record.name, None)
        else:
            numbers[record.name] = record.number

    def _end(self, numbers, pending, producer_id, is_commit):
        ended = pending.pop(producer_id, {})
        if is_commit:
            numbers |= ended

    def restore(self, key, value, *, producer_id=None):
        record = Put(key.decode(), None if value is None else int(value))
        self.replay(record, producer_id=producer_id)
        self.replay_committed(record, producer_id=producer_id)

    def replay(self, record, *, producer_id=None):
        self._take(self.head, self.pending, record, producer_id)

    def replay_committed(self, record, *, producer_id=None):
        self._take(self.committed, self.pending_committed, record, producer_id)

    def restore_marker(self, producer_id, *, is_commit):
        self.replay_marker(producer_id, is_commit=is_commit)
        self.replay_marker_committed(producer_id, is_commit=is_commit)

    def replay_marker(self, producer_id, *, is_commit):
        self._end(self.head, self.pending, producer_id, is_commit)

    def replay_marker_committed(self, producer_id, *, is_commit):
        self._end(self.committed, self.pending_committed, producer_id, is_commit)

    def loaded(self, *, now_ms):
        return Decision()

    def reset(self, *, now_ms):
        self.head = dict(self.committed)
        self.pending = {producer_id: dict(numbers) for producer_id, numbers in self.pending_committed.items()}
        parked, self.parked = self.parked, {}
        return Decision(responses=tuple(PendingResponse(waiter, Outcome(-1)) for waiter in parked.values()))

    def resign(self):
        parked, self.parked = self.parked, {}
        return list(parked.values())

    def live_records(self):
        return (Put(name, self.head[name]) for name in list(self.head) if name in self.head)

    def pending_records(self, live):
        return [
            (producer_id, Put(record.name, numbers[record.name]))
            for record in live
            for producer_id, numbers in self.pending.items()
            if record.name in numbers
        ]


class Shard:
    """A shard of `Numbers` on one partition, whose group commits the test runs."""

    def __init__(self, directory, partition, **fields):
        self.effects = []
        self.rounds = RoundsByHand(directory)
        self.machine = Numbers()
        self.clock = directory.clock
        self.timers = Timers(asyncio.get_running_loop(), self.clock)
        self.partition = partition
        self.runner = ShardRunner(
            partition,
            self.machine,
            scheduler=self.rounds,
            timers=self.timers,
            clock=self.clock,
            on_effect=self.effects.append,
            **fields,
        )

    async def load(self):
        loaded = await load_shard(self.partition, self.machine, is_wanted=lambda: True)
        self.runner.start(loaded)
        return self

    def ask(self, work):
        waiter = Waiter()
        self.runner.decide(lambda machine, _: work(machine, waiter), request_waiter=waiter)
        return waiter

    def put(self, name, number):
        return self.ask(lambda machine, waiter: machine.put(name, number, waiter))

    def get(self, name):
        return self.ask(lambda machine, waiter: machine.get(name, waiter))

    def park(self, name, delay_ms=100):
        return self.ask(lambda machine, waiter: machine.park(name, waiter, delay_ms))

    def put_pending(self, name, number, *, producer=1, epoch=0):
        identity = ProducerIdentity(producer, epoch)
        return self.ask(lambda machine, waiter: machine.put(name, number, waiter, producer=identity))

    def end(self, producer=1, epoch=0, *, is_commit=True, coordinator_epoch=0, version=1):
        """Write a marker, and return the list that receives its error code."""
        told = []
        marker = TransactionMarker(is_commit=is_commit, coordinator_epoch=coordinator_epoch)
        identity = ProducerIdentity(producer, epoch)
        if self.runner.write_marker(
            marker, identity, transaction_version=version, time_ms=self.clock.now_ms(), rejected=told.append
        ):
            self.runner.when_committed(told.append)
        return told
