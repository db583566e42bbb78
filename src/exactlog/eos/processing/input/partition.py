"""The state of one assigned partition.

The consumer never changes its position, and a record that it repeats is skipped. A partition's state therefore holds
every record between the group's offset and the consumer's position once, in the order of their offsets:

    group's offset                                                       consumer's position
          |  handled: has its output  |  unhandled  |  waiting: is delayed  |

A record moves only from the front of one queue to the back of the next, and leaves the front of `handled` only when
its transaction commits. A commit stores the offset after its last record. If a record could overtake another, that
offset would pass a record without output, and a crash would lose it.

One entry may stand for a *run* of consecutive records, which saves the bookkeeping for each. A run changes no rule: it
is split wherever its records part ways, as at a failure or at the end of a transaction.
"""

from collections import deque
from dataclasses import dataclass, field

from msgspec import Struct

from exactlog.core.log.positions import PartitionHistory, ReadPosition
from exactlog.eos.consumer_state import PartitionKey
from exactlog.eos.processing.batch import RunOutput, calls_in
from exactlog.eos.processing.input.call_order import CallOrder
from exactlog.eos.processing.records import Record, RecordList
from exactlog.eos.runtime.output import Output


class PendingRecord(Struct, eq=False):
    """An input record whose offset is not yet committed.

    Attributes:
        record: the consumed message, a `StoredRecord`, or a `RecordList` once a list or a run has been handled.
        rank: orders the records of different partitions. Unhandled records rank by the time at which they became
            ready, and handled ones by the time at which they were handled.
        outputs: the output of its successful call, or its dead letter. It is None until then.
        rejections: how often a transaction with only this output was rejected.
        time_ms: in a merge, the time at which it is placed.
        bytes_before: in a merge, the partition's `polled_bytes` before this record.
        rest: of an unhandled run, the records after `record`.
    """

    record: Record
    partition: PartitionState
    rank: int = 0
    outputs: list[Output] | None = None
    rejections: int = 0
    time_ms: int = 0
    bytes_before: int = 0
    rest: list[Record] | None = None


@dataclass
class Retry:
    """The attempts of a record that has failed. `delays` includes the waits for an outage, and `failures` does not."""

    failures: int = 0
    delays: int = 0
    due: float = 0.0


@dataclass(eq=False, slots=True)
class PartitionState:
    """Everything that a worker keeps about a partition for the duration of one assignment.

    Attributes:
        delay_ms: the delay of its topic, or None.
        waiting: with a delay, the consumed messages that may not be handled yet.
        retries: the unhandled records that have failed.
        history: the log at the last check. A worker has one for each partition that it has started.
        unsaved: a position that the next transaction commits without a record: the start, or an end after markers.
        start_offset: where the consumer started.
        is_start_unknown: whether it could not be started. It then gets no record until the assignment ends.
        last_polled_offset: the offset of the newest record that the consumer has delivered.
        end_offset: where the consumer last reached the end of the log.
        is_out_of_range: whether the log no longer has the consumer's position.
        is_held: whether none of its records may be handled now.
        is_paused: whether the consumer has stopped fetching it.
        calls: with concurrent calls, the order in which the unhandled records may start.
        last_turn: with concurrent calls, when it last started one, as a number that grows.
        polled_bytes: in a merge, the memory of all records that were polled.
        compacted_end: in a merge, the offset up to which the log was compacted before the group began to read it.
        peak_ms: in a merge, the latest time among the last records.
        stable_end: in a worker's merge, the offset up to which the log was readable at the last request.
        silent_at: in a worker's merge, the offset at which the wait for its next record was given up.
    """

    key: PartitionKey
    delay_ms: int | None = None
    waiting: deque[Record] = field(default_factory=deque)
    waiting_bytes: int = 0
    unhandled: deque[PendingRecord] = field(default_factory=deque)
    handled: deque[PendingRecord] = field(default_factory=deque)
    retries: dict[PendingRecord, Retry] = field(default_factory=dict)
    history: PartitionHistory | None = None
    unsaved: ReadPosition | None = None
    start_offset: int = 0
    is_start_unknown: bool = False
    last_polled_offset: int = -1
    end_offset: int | None = None
    is_out_of_range: bool = False
    is_held: bool = False
    is_paused: bool = False
    calls: CallOrder[PendingRecord] = field(default_factory=CallOrder)
    last_turn: int = 0
    polled_bytes: int = 0
    compacted_end: int = 0
    peak_ms: int = 0
    stable_end: int | None = None
    silent_at: int | None = None

    @property
    def has_pending(self) -> bool:
        return bool(self.unhandled or self.handled)

    @property
    def stop_offset(self) -> int | None:
        """The offset of the first waiting record, or else the end. A position that passed it would lose a record."""
        return self.waiting[0].offset() if self.waiting else self.end_offset

    @property
    def is_at_end(self) -> bool:
        """Whether it has started, has once reached a `stop_offset`, and has committed all that it may handle."""
        return self.history is not None and self.stop_offset is not None and not self.has_pending

    def unhandled_bytes(self) -> int:
        """Return the memory of the unhandled records in a merge."""
        return self.polled_bytes - self.unhandled[0].bytes_before if self.unhandled else 0

    def first(self, count: int = 1) -> PendingRecord:
        """Make the first unhandled entry stand for exactly this many records, and return it."""
        first = self.unhandled[0]
        if count == 1 and not first.rest:
            return first
        self.unhandled.popleft()
        records, rest, rank = [first.record], first.rest, first.rank
        while missing := count - len(records):
            if not rest:
                later = self.unhandled.popleft()
                rest, rank = [later.record, *(later.rest or ())], later.rank
            records += rest[:missing]
            del rest[:missing]
        if rest:
            self.unhandled.appendleft(PendingRecord(rest.pop(0), self, rank, rest=rest))
        first.record, first.rest = RecordList(records) if count > 1 else first.record, None
        self.unhandled.appendleft(first)
        return first

    def split_handled_runs(self) -> None:
        """Give each call its own entry, so that a transaction can end after any of them."""
        for _ in range(len(self.handled)):
            pending = self.handled.popleft()
            if type(pending.outputs) is RunOutput:
                calls = calls_in([(pending.record, pending.outputs)])
                self.handled += [PendingRecord(record, self, pending.rank, sent) for record, sent in calls]
            else:
                self.handled.append(pending)

    def retry_of(self, pending: PendingRecord) -> Retry:
        return self.retries.setdefault(pending, Retry())
