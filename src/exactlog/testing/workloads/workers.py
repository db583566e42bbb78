"""The base classes of a workload's workers. Each worker is a generator of calls.

A worker yields a call and receives the response, or None if the response was lost. After it records an outcome, it
yields `PAUSE` to let other workers run. Each worker has its own random number generator, so its choices do not depend
on scheduling.
"""

from collections.abc import Generator, Sequence
from enum import Enum
from random import Random
from typing import Final

from exactlog.core.model.error_code import ErrorCode
from exactlog.testing.history import Recorder
from exactlog.testing.history_format import (
    NOT_SAID,
    Batch,
    Begin,
    Done,
    End,
    EndOffset,
    EndOffsetRead,
    Failed,
    Init,
    Initialised,
    LogRead,
    OffsetsRead,
    Outcome,
    Place,
    PlaceOffset,
    Poll,
    Polled,
    ReadLog,
    ReadOffsets,
    Send,
    SendOffsets,
    Sent,
    Unknown,
)
from exactlog.testing.workloads.calls import (
    NOBODY,
    AddOffsets,
    AddPartitions,
    Call,
    CommitOffsets,
    EndFound,
    EndTransaction,
    Fetch,
    Fetched,
    FetchOffsets,
    FindEnd,
    Identified,
    InitProducer,
    OffsetsFetched,
    Produce,
    Produced,
    Producer,
    Response,
)


class Pause(Enum):
    """Yielded to let other workers run."""

    PAUSE = "pause"


PAUSE: Final = Pause.PAUSE
ATTEMPTS_MAX: Final = 300
"""The maximum number of attempts for one call."""

type Steps[Result] = Generator[Call | Pause, Response | None, Result]

_RETRIABLE: Final = frozenset(
    {
        ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
        ErrorCode.LEADER_NOT_AVAILABLE,
        ErrorCode.NOT_LEADER_OR_FOLLOWER,
        ErrorCode.COORDINATOR_LOAD_IN_PROGRESS,
        ErrorCode.COORDINATOR_NOT_AVAILABLE,
        ErrorCode.NOT_COORDINATOR,
        ErrorCode.NOT_ENOUGH_REPLICAS,
        ErrorCode.CONCURRENT_TRANSACTIONS,
        ErrorCode.UNSTABLE_OFFSET_COMMIT,
        ErrorCode.OFFSET_NOT_AVAILABLE,
        ErrorCode.UNKNOWN_LEADER_EPOCH,
        ErrorCode.FENCED_LEADER_EPOCH,
    }
)
"""Errors that guarantee that the request had no effect, and that may be temporary."""


class Worker:
    """The read operations and retry logic that all workers share.

    Attributes:
        choose: the worker's random number generator.
    """

    def __init__(self, name: str, recorder: Recorder, *, seed: int, patience: float = 0.7) -> None:
        """Take `patience`, the probability of retrying after a lost response."""
        self.name = name
        self.choose = Random(f"{seed} {name}")  # noqa: S311  a choice, not a secret
        self._recorder = recorder
        self._patience = patience

    def _attempt(self, call: Call) -> Steps[tuple[Response | None, bool]]:
        """Send a call with retries. Return its response, if any, and whether any attempt's response was lost."""
        was_lost = False
        for _ in range(ATTEMPTS_MAX):
            response = yield call
            if response is None:
                was_lost = True
                if self.choose.random() > self._patience:
                    return None, True
            elif response.error_code not in _RETRIABLE:
                return response, was_lost
        return None, was_lost

    def _failure_of(self, op: int, response: Response | None, *, was_lost: bool) -> Outcome | None:
        """Return the outcome of an unsuccessful request, or None if it succeeded."""
        if response is not None and not response.error_code:
            return None
        if was_lost:
            return Unknown(op=op, error="no response")
        code = ErrorCode.REQUEST_TIMED_OUT if response is None else ErrorCode(response.error_code)
        return Failed(op=op, error=code.name)

    # --- reading ----------------------------------------------------------------------------------------------------

    def poll(
        self, session: str, topic_partition: Place, position: int, *, is_committed: bool, bytes_max: int
    ) -> Steps[Polled]:
        """Poll once. Like a real consumer, filter out aborted records using the response's aborted list."""
        op = self._recorder.next_op()
        request = Poll(
            op=op,
            worker=self.name,
            session=session,
            topic=topic_partition.topic,
            partition=topic_partition.partition,
            is_committed=is_committed,
            position=position,
        )
        self._recorder.request(request)
        response, was_lost = yield from self._attempt(Fetch(topic_partition, position, is_committed, bytes_max))
        polled = Polled(op=op, next_position=position)
        outcome = self._failure_of(op, response, was_lost=was_lost)
        if outcome is None:
            assert isinstance(response, Fetched)
            outcome = polled = Polled(
                op=op,
                records=visible(response, position, is_committed=is_committed),
                next_position=max([position, *(batch.next_offset for batch in response.batches)]),
                high_watermark=response.high_watermark,
                last_stable_offset=response.last_stable_offset,
                log_start_offset=response.log_start_offset,
                aborted=response.aborted,
            )
        self._recorder.outcome(outcome)
        yield PAUSE
        return polled

    def read_offsets(
        self, group: str, topic_partitions: Sequence[Place], *, is_stable: bool
    ) -> Steps[dict[Place, int] | None]:
        """Return a group's offsets, or None if the request failed."""
        op = self._recorder.next_op()
        self._recorder.request(
            ReadOffsets(op=op, worker=self.name, group=group, places=tuple(topic_partitions), is_stable=is_stable)
        )
        response, was_lost = yield from self._attempt(FetchOffsets(group, tuple(topic_partitions), is_stable))
        outcome = self._failure_of(op, response, was_lost=was_lost)
        if outcome is not None:
            self._recorder.outcome(outcome)
            yield PAUSE
            return None
        assert isinstance(response, OffsetsFetched)
        self._recorder.outcome(OffsetsRead(op=op, offsets=response.offsets))
        yield PAUSE
        return {offset.topic_partition: offset.offset for offset in response.offsets}

    def find_end(self, topic_partition: Place, *, is_committed: bool) -> Steps[int]:
        """Return the last stable offset or the high watermark, or -1 if the request failed."""
        op = self._recorder.next_op()
        request = EndOffset(
            op=op,
            worker=self.name,
            topic=topic_partition.topic,
            partition=topic_partition.partition,
            is_committed=is_committed,
        )
        self._recorder.request(request)
        response, was_lost = yield from self._attempt(FindEnd(topic_partition, is_committed))
        outcome = self._failure_of(op, response, was_lost=was_lost)
        found = NOT_SAID
        if outcome is None:
            assert isinstance(response, EndFound)
            found = response.offset
            outcome = EndOffsetRead(op=op, offset=found)
        self._recorder.outcome(outcome)
        yield PAUSE
        return found

    def read_log(
        self, topic_partition: Place, *, start: int = 0, is_final: bool = False, bytes_max: int = 2**20
    ) -> Steps[None]:
        """Read all batches from `start` to the high watermark."""
        op = self._recorder.next_op()
        request = ReadLog(
            op=op, worker=self.name, topic=topic_partition.topic, partition=topic_partition.partition, is_final=is_final
        )
        self._recorder.request(request)
        batches: list[Batch] = []
        position, first = start, NOT_SAID
        while True:
            response, was_lost = yield from self._attempt(Fetch(topic_partition, position, False, bytes_max))  # noqa: FBT003
            outcome = self._failure_of(op, response, was_lost=was_lost)
            if outcome is not None:
                break
            assert isinstance(response, Fetched)
            first = response.log_start_offset if first == NOT_SAID else first
            batches += response.batches
            position = max([position, *(batch.next_offset for batch in response.batches)])
            if not response.batches or position >= response.high_watermark:
                outcome = LogRead(
                    op=op,
                    log_start_offset=first,
                    high_watermark=response.high_watermark,
                    last_stable_offset=response.last_stable_offset,
                    batches=tuple(batches),
                )
                break
        self._recorder.outcome(outcome)
        yield PAUSE


def visible(fetched: Fetched, position: int, *, is_committed: bool) -> tuple[tuple[int, str | None], ...]:
    """Return the records that a consumer would pass to the application."""
    pending_aborts = sorted(fetched.aborted or (), key=lambda entry: entry[1])
    aborted: set[int] = set()
    found: list[tuple[int, str | None]] = []
    for batch in fetched.batches:
        while pending_aborts and pending_aborts[0][1] <= batch.last_offset:
            aborted.add(pending_aborts.pop(0)[0])
        if batch.marker is not None:
            if batch.marker == "abort":
                aborted.discard(batch.producer_id)
            continue
        if is_committed and batch.is_transactional and batch.producer_id in aborted:
            continue
        found += [pair for pair in enumerate(batch.values, start=batch.base_offset) if pair[0] >= position]
    return tuple(found)


class Writer(Worker):
    """A worker that writes uniquely numbered values."""

    def __init__(self, name: str, recorder: Recorder, *, seed: int, version: int, patience: float = 0.7) -> None:
        super().__init__(name, recorder, seed=seed, patience=patience)
        self._version = version
        self._producer = NOBODY
        self._sequences: dict[Place, int] = {}
        self._needs_new_epoch = False
        self._written = 0
        self._begun = 0

    def new_values(self, count: int) -> tuple[str, ...]:
        """Return `count` values that have not been sent before."""
        first = self._written + 1
        self._written += count
        return tuple(f"{self.name}:{number}" for number in range(first, self._written + 1))

    def give_up_producer(self) -> None:
        """Discard the producer id and epoch, so that the next write initializes new ones."""
        self._producer, self._sequences, self._needs_new_epoch = NOBODY, {}, False

    def note_lost_response(self, *, was_lost: bool) -> None:
        """Require a new epoch after this transaction if a response was lost under transaction version 1.

        The lost request may still be in flight. Without a new epoch it could arrive late and take effect in the next
        transaction (KAFKA-17754).
        """
        self._needs_new_epoch = self._needs_new_epoch or (was_lost and self._version < 2)

    def init(self, transactional_id: str | None) -> Steps[bool]:
        """Request a producer id and an epoch. Return True on success."""
        op = self._recorder.next_op()
        self.give_up_producer()
        if transactional_id is not None:
            self._recorder.request(Init(op=op, worker=self.name, transactional_id=transactional_id))
        response, was_lost = yield from self._attempt(InitProducer(transactional_id))
        outcome = self._failure_of(op, response, was_lost=was_lost)
        if outcome is None:
            assert isinstance(response, Identified)
            self._producer = Producer(response.producer_id, response.producer_epoch, transactional_id)
            outcome = Initialised(op=op, producer_id=response.producer_id, producer_epoch=response.producer_epoch)
        if transactional_id is not None:
            self._recorder.outcome(outcome)
        yield PAUSE
        return self._producer is not NOBODY

    def begin(self) -> str:
        """Begin a transaction and return its name."""
        self._begun += 1
        name = f"{self.name}/{self._begun}"
        self._recorder.begin(
            Begin(
                worker=self.name,
                transaction=name,
                transactional_id=self._producer.transactional_id or "",
                producer_id=self._producer.producer_id,
                producer_epoch=self._producer.producer_epoch,
                transaction_version=self._version,
            )
        )
        return name

    def send(
        self,
        topic_partition: Place,
        values: tuple[str, ...],
        *,
        transaction: str | None = None,
        sources: tuple[PlaceOffset, ...] = (),
    ) -> Steps[bool]:
        """Send values, retrying with the same sequence number. Return True if they were acknowledged."""
        op = self._recorder.next_op()
        producer = self._producer
        is_idempotent = producer.producer_id != NOT_SAID
        request = Send(
            op=op,
            worker=self.name,
            topic=topic_partition.topic,
            partition=topic_partition.partition,
            values=values,
            transaction=transaction,
            is_idempotent=is_idempotent,
            sources=sources,
        )
        self._recorder.request(request)
        sequence = self._sequences.get(topic_partition, 0) if is_idempotent else NOT_SAID
        response: Response | None = Response()
        was_lost = False
        if transaction is not None and self._version < 2:
            response, was_lost = yield from self._attempt(AddPartitions(producer, topic_partition))
        if response is not None and not response.error_code:
            response, was_lost = yield from self._attempt(Produce(producer, topic_partition, values, sequence))
        outcome = self._failure_of(op, response, was_lost=was_lost)
        if outcome is None:
            assert isinstance(response, Produced)
            outcome = Sent(op=op, base_offset=response.base_offset)
            self._sequences[topic_partition] = (sequence + len(values)) % 2**31
        self._recorder.outcome(outcome)
        yield PAUSE
        return isinstance(outcome, Sent)

    def send_offsets(self, group: str, offsets: tuple[PlaceOffset, ...], *, transaction: str | None) -> Steps[bool]:
        """Commit offsets. Return False if the request failed or its outcome is unknown."""
        op = self._recorder.next_op()
        producer = self._producer if transaction is not None else NOBODY
        request = SendOffsets(op=op, worker=self.name, group=group, offsets=offsets, transaction=transaction)
        self._recorder.request(request)
        response: Response | None = Response()
        was_lost = False
        if transaction is not None and self._version < 2:
            response, was_lost = yield from self._attempt(AddOffsets(producer, group))
        if response is not None and not response.error_code:
            response, was_lost = yield from self._attempt(CommitOffsets(producer, group, offsets))
        self.note_lost_response(was_lost=was_lost)
        outcome = self._failure_of(op, response, was_lost=was_lost) or Done(op=op)
        self._recorder.outcome(outcome)
        yield PAUSE
        return isinstance(outcome, Done)

    def end(self, transaction: str, *, is_commit: bool) -> Steps[bool]:
        """End a transaction. Return False, and discard the producer, if that failed or the outcome is unknown."""
        op = self._recorder.next_op()
        self._recorder.request(End(op=op, worker=self.name, transaction=transaction, is_commit=is_commit))
        response, was_lost = yield from self._attempt(EndTransaction(self._producer, is_commit))
        outcome = self._failure_of(op, response, was_lost=was_lost) or Done(op=op)
        self.note_lost_response(was_lost=was_lost)
        if not isinstance(outcome, Done) or self._needs_new_epoch:
            self.give_up_producer()
        elif isinstance(response, Identified) and response.producer_id != NOT_SAID:
            self._producer = Producer(response.producer_id, response.producer_epoch, self._producer.transactional_id)
            self._sequences = {}
        self._recorder.outcome(outcome)
        yield PAUSE
        return isinstance(outcome, Done)
