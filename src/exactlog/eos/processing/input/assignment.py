"""The partitions that one consumer reads. This is the only owner of their state.

Each assignment of a partition restarts the consumer at the group's offset, so the consumer delivers every uncommitted
record again. A record or an output that survived from an earlier assignment would then be committed twice. So `begin`
creates a partition's state, `end` drops it whole, and no other object keeps records from one poll to the next.

A partition whose start is unknown is assigned at its end. A commit after one of those records would skip all earlier
ones, so `poll` discards them. The partition gets its records from a later assignment, which knows the start.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import chain, count
from operator import attrgetter
from time import monotonic
from typing import Any, Final

from confluent_kafka import KafkaException, TopicPartition

from exactlog.eos.blocks import retry_pause_s
from exactlog.eos.consumer_state import PartitionKey
from exactlog.eos.processing.batch import Handled, memory_bytes
from exactlog.eos.processing.input.partition import PartitionState, PendingRecord
from exactlog.eos.processing.records import Record, count_records, records_of
from exactlog.eos.runtime.interruptions import RestartNeededError
from exactlog.eos.runtime.output import Output
from exactlog.eos.runtime.status import WaitReasons

# ruff: noqa: ANN401  the consumer

_RANK: Final = attrgetter("rank")
# A worker's delayed partitions share the total equally, but each gets at least the minimum.
WAITING_BYTES_TOTAL: Final = 8 * 2**20
WAITING_BYTES_MIN: Final = 2**19
_ADMITTED_RECORDS_MAX: Final = 1_000
_CHUNK_BYTES: Final = 2**18


class Assignment:
    """The partitions of one consumer. `on_event` receives each polled message that is not a record.

    Attributes:
        delayed: the partitions that have a delay. Their records wait until `admit` makes them ready.
        is_caught_up: whether the last poll took every message that the consumer had.
    """

    def __init__(self, consumer: Any, waits: WaitReasons, on_event: Callable[[Any], None]) -> None:
        self.partitions: dict[PartitionKey, PartitionState] = {}
        self.delayed: list[PartitionState] = []
        self.is_caught_up = False
        self._consumer = consumer
        self._waits = waits
        self._on_event = on_event
        self._ranks = count()

    def __iter__(self) -> Iterator[PartitionState]:
        return iter(self.partitions.values())

    def begin(
        self, key: PartitionKey, start_offset: int | None, unsent: Iterable[Handled] = (), delay_ms: int | None = None
    ) -> PartitionState:
        """Create a partition's state. `unsent` is output that an earlier owner has left in the database."""
        partition = self.partitions[key] = PartitionState(key, delay_ms, start_offset=start_offset or 0)
        partition.is_held = partition.is_start_unknown = start_offset is None
        if delay_ms is not None:
            self.delayed.append(partition)
        for record, outputs in unsent:
            partition.handled.append(PendingRecord(record, partition, next(self._ranks), outputs))
        return partition

    def end(self, partition: PartitionState) -> None:
        del self.partitions[partition.key]
        if partition.delay_ms is not None:
            self.delayed.remove(partition)
            partition.waiting_bytes = 0
        self._waits.end(partition.key)
        self.resume(partition)  # librdkafka would keep the pause for the next assignment

    # --- receiving ----------------------------------------------------------------------------------------------------

    def poll(self, timeout_s: float, messages_max: int, *, run_bytes_max: int = 0) -> Iterator[PendingRecord]:
        """Add the records that have arrived to their partitions, and yield those that have no delay.

        With `run_bytes_max`, a partition's consecutive records join the run of their first one, which alone is yielded.
        The polls then end once the values have that size. The caller must not stop earlier, or it would lose a chunk.

        An incremental rebalance pauses the kept partitions from another thread, and resumes each after its last polled
        record. librdkafka then fetches a record again if a poll had taken it but not yet counted it. The processor asks
        for a record again only through a new assignment, which has a new state, so it skips every other repetition.
        """
        partitions = self.partitions
        ranks = self._ranks
        running: PartitionState | None = None  # a rebalance replaces the state, and so ends its run
        rest: list[Record] = []
        for record in chain.from_iterable(self._chunks(timeout_s, messages_max, run_bytes_max)):
            if record.error() is not None:
                self._on_event(record)
            elif (partition := partitions.get((record.topic(), record.partition()))) is not None:
                if partition.is_start_unknown:
                    self.pause(partition)
                    continue
                if (offset := record.offset()) <= partition.last_polled_offset:
                    continue
                partition.last_polled_offset = offset
                if partition is running:
                    rest.append(record)
                elif partition.delay_ms is not None:
                    self._keep_waiting(partition, record)
                else:
                    pending = PendingRecord(record, partition, next(ranks))
                    if run_bytes_max:
                        running = partition
                        pending.rest = rest = []
                    partition.unhandled.append(pending)
                    if partition.is_held:
                        self.pause(partition)  # not earlier, because a pause discards the records fetched ahead
                    yield pending

    def _chunks(self, timeout_s: float, messages_max: int, bytes_max: int) -> Iterator[Sequence[Any]]:
        """Yield single messages. With `bytes_max`, a record is followed by as many as would fit at its size."""
        poll = self._consumer.poll
        size_bytes = 0
        self.is_caught_up = False
        while messages_max > 0:
            if (first := poll(timeout_s)) is None:
                self.is_caught_up = True
                return
            timeout_s = 0
            messages_max -= 1
            yield (first,)
            if bytes_max and first.error() is None:
                size_bytes += len(first)
                rooms = [self._waiting_bytes_max() - each.waiting_bytes for each in self.delayed if not each.is_paused]
                room_bytes = min(_CHUNK_BYTES, bytes_max - size_bytes, *rooms)
                chunk = self._consume(min(messages_max, room_bytes // memory_bytes(first)))
                messages_max -= len(chunk)
                size_bytes += sum(map(len, chunk))
                yield chunk
                if size_bytes >= bytes_max:
                    return

    def _consume(self, count: int) -> Sequence[Any]:
        """Take up to `count` messages in one call, which is faster than a poll for each.

        The call can serve a rebalance between two messages. librdkafka then discards the earlier ones, because it
        pauses every partition first. If one were left, it would pass for the first record of a partition that has
        returned, and the records before it would be skipped. So that rare case does not rely on librdkafka.
        """
        if count <= 0:
            return ()
        before = self.partitions.copy()
        chunk: list[Any] = self._consumer.consume(count, 0)
        if chunk and any(before.get(each.key, each) is not each for each in self):
            raise RestartNeededError("a partition was revoked and assigned again within one poll")
        return chunk

    def admit(self, partition: PartitionState, is_released: Callable[[Record], bool]) -> list[PendingRecord]:
        """Make a delayed partition's first records ready if they are released, and return them."""
        admitted: list[PendingRecord] = []
        waiting = partition.waiting
        room = 0 if partition.is_held else _ADMITTED_RECORDS_MAX - len(partition.unhandled)
        while waiting and len(admitted) < room and is_released(waiting[0]):
            partition.waiting_bytes -= memory_bytes(waiting[0])
            admitted.append(PendingRecord(waiting.popleft(), partition, next(self._ranks)))
        partition.unhandled += admitted
        return admitted

    def _keep_waiting(self, partition: PartitionState, record: Record) -> None:
        partition.waiting.append(record)
        partition.waiting_bytes += memory_bytes(record)
        if partition.waiting_bytes >= self._waiting_bytes_max():
            self.pause(partition)

    def _waiting_bytes_max(self) -> int:
        return max(WAITING_BYTES_TOTAL // len(self.delayed), WAITING_BYTES_MIN)

    def pause(self, partition: PartitionState) -> None:
        if not partition.is_paused:
            partition.is_paused = True
            self._consumer.pause([TopicPartition(*partition.key)])

    def resume(self, partition: PartitionState) -> None:
        """Fetch again. A delayed partition first uses half of its records, because each pause repeats a fetch."""
        if partition.waiting_bytes and 2 * partition.waiting_bytes > self._waiting_bytes_max():
            return
        if partition.is_paused:
            partition.is_paused = False
            self._consumer.resume([TopicPartition(*partition.key)])

    def resume_immediately(self, partition: PartitionState) -> None:
        """Resume a partition that has had a record. Only a seek wakes librdkafka, which can idle for a second."""
        self.resume(partition)
        try:
            self._consumer.seek(TopicPartition(*partition.key, partition.last_polled_offset + 1))
        except KafkaException as error:
            if error.args[0].name() not in {"_STATE", "_UNKNOWN_PARTITION"}:  # a rebalance has stopped its fetches
                raise

    def position(self, partition: PartitionState) -> int:
        """Return the offset after the last polled record or marker. It is negative before the first one."""
        return int(self._consumer.position([TopicPartition(*partition.key)])[0].offset)

    # --- handling -----------------------------------------------------------------------------------------------------

    def ready(self, among: Iterable[PartitionState] | None = None) -> list[PendingRecord]:
        """Return the unhandled records of the partitions that are not held, in the order in which they became ready."""
        partitions = self if among is None else among
        return sorted(chain.from_iterable(each.unhandled for each in partitions if not each.is_held), key=_RANK)

    def ready_by_partition(self) -> list[PendingRecord]:
        """Like `ready`, but keep each partition's records together, because a live fetch has only a few of each."""
        queues = [each.unhandled for each in self if each.unhandled and not each.is_held]
        return list(chain.from_iterable(sorted(queues, key=lambda queue: queue[0].rank)))

    def is_idle(self) -> bool:
        return not any(each.unhandled and not each.is_held for each in self)

    def release(self, partition: PartitionState) -> None:
        """End a hold. The records queue behind the ready ones, so that slow retries cannot starve other partitions."""
        partition.is_held = False
        for pending in partition.unhandled:
            pending.rank = next(self._ranks)

    def schedule_retry(self, pending: PendingRecord, reason: str, *, is_logged: bool = True) -> None:
        retry = pending.partition.retry_of(pending)
        retry.delays += 1
        retry.due = monotonic() + retry_pause_s(retry.delays)
        self._waits.begin(pending.partition.key, reason, is_logged=is_logged)

    def finish(self, pending: PendingRecord, outputs: list[Output]) -> None:
        """Give a record its output. It counts as handled once every earlier record of its partition has one too."""
        pending.outputs = outputs
        partition = pending.partition
        unhandled = partition.unhandled
        while unhandled and unhandled[0].outputs is not None:
            first = unhandled.popleft()
            first.rank = next(self._ranks)
            partition.handled.append(first)
        if partition.retries:
            partition.retries.pop(pending, None)
            if not partition.retries:
                self._waits.end(partition.key)

    def reopen(self, partition: PartitionState) -> None:
        """Discard a partition's uncommitted output, so that its records are handled again in their order."""
        while partition.handled:
            records = records_of(partition.handled.pop().record)
            partition.unhandled.extendleft(PendingRecord(each, partition) for each in reversed(records))
        partition.retries.clear()
        self._waits.end(partition.key)
        self.release(partition)

    def batch(self) -> list[PendingRecord]:
        """Return the handled records of all partitions, in the order in which they were handled.

        A handler may send a running total over several partitions, and the newest total must be the last in the log.
        """
        return sorted(chain.from_iterable(each.handled for each in self), key=_RANK)

    def handled_count(self) -> int:
        return count_records([pending.record for each in self for pending in each.handled])
