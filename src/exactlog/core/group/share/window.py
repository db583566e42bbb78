"""The delivery state of one share group in one partition.

All records below the start offset are finished, and none from the end offset on has been delivered. The window between
them is a list of runs: adjacent offsets with the same state. A run is in one of five states:

    available   a fetch may lock it
    locked      a member is working on it
    delayed     an attempt has failed, and the next one is not due yet
    failed      it was rejected or has reached the delivery limit, and waits for its dead letters
    finished    it was accepted, has its dead letters or needs none, or is not meant for consumers

Locks and delays are not stored. After a restart the interrupted attempt does not count, and delays begin again.
"""

from bisect import bisect_right
from collections.abc import Collection, Iterable
from enum import IntEnum
from itertools import groupby
from operator import attrgetter
from typing import Final, NamedTuple
from uuid import UUID

from msgspec import Struct
from msgspec.structs import replace

from exactlog.core.group.share.failures import FailedRange, FailureCause, FailurePolicy
from exactlog.core.group.share.share_group_format import StoredIntent, StoredRun, StoredWindow
from exactlog.core.protocol.messages.share_acknowledge import AcknowledgementBatch
from exactlog.core.protocol.messages.share_fetch import AcquiredRecords

BATCH_EXCESS_MAX: Final = 10_000
"""How many records a fetch may take beyond its limits, to complete a batch. librdkafka's batches have at most this."""

_FINISHED: Final = -1
_DEFAULT_POLICY: Final = FailurePolicy()


class AcknowledgeType(IntEnum):
    """A member's verdict on a record, with Kafka's numbering. `GAP` reports that an offset has no record."""

    GAP = 0
    ACCEPT = 1
    RELEASE = 2
    REJECT = 3
    RENEW = 4


class SharePartition(NamedTuple):
    """One partition, as one group reads it."""

    group_id: str
    topic_id: UUID
    partition: int


class RecordLock(Struct, frozen=True, eq=False):
    """One acquisition or renewal of records. It is also the key of its timer."""

    share_partition: SharePartition
    member_id: str
    delivery_count_limit: int


class RetryDelay(Struct, frozen=True, eq=False):
    """One wait of some records for their next attempt. Like a lock, it is compared by identity."""

    duration_ms: int


class AcknowledgedRange(NamedTuple):
    first: int
    end: int
    verdict: AcknowledgeType


class LogBatch(NamedTuple):
    """The offsets of a batch. Markers, empty batches and filtered aborted batches are not deliverable."""

    first: int
    end: int
    is_deliverable: bool


class Demand(Struct, frozen=True, kw_only=True):
    """What a fetch may take from a partition.

    Attributes:
        is_strict: whether the limits apply even in the middle of a batch.
        is_first: whether the fetch has no records yet.
    """

    records_max: int
    window_max: int
    is_strict: bool
    is_first: bool


class _Run(Struct):
    first: int
    end: int
    delivery_count: int = 0
    lock: RecordLock | None = None
    delay: RetryDelay | None = None
    failure: FailureCause | None = None

    @property
    def is_available(self) -> bool:
        return self.lock is None and self.delivery_count != _FINISHED and self.delay is None and self.failure is None

    def has_state_of(self, other: "_Run") -> bool:
        return (
            self.delivery_count == other.delivery_count
            and self.lock is other.lock
            and self.delay is other.delay
            and self.failure is other.failure
        )

    def finish(self) -> None:
        self.delivery_count = _FINISHED
        self.lock = None
        self.failure = None


def parse_acknowledgements(
    batches: Iterable[AcknowledgementBatch], *, may_renew: bool
) -> list[AcknowledgedRange] | None:
    """Return the ranges in ascending order, or None if the batches overlap or are malformed."""
    highest = AcknowledgeType.RENEW if may_renew else AcknowledgeType.REJECT
    ranges: list[AcknowledgedRange] = []
    first = 0
    for batch in batches:
        types = batch.acknowledge_types
        count = batch.last_offset - batch.first_offset + 1
        if batch.first_offset < first or count < 1 or len(types) not in (1, count):
            return None
        first = batch.first_offset
        offsets_per_type = count // len(types)
        for verdict, equal in groupby(types):
            if not 0 <= verdict <= highest:
                return None
            end = first + len(list(equal)) * offsets_per_type
            ranges.append(AcknowledgedRange(first, end, AcknowledgeType(verdict)))
            first = end
    return ranges


def is_last_attempt(delivery_count: int, limit: int) -> bool:
    """Return whether a delivery repeats an earlier one and will not be repeated itself."""
    return delivery_count >= max(limit, 2)


class ShareWindow:
    """The runs of one share partition. They are contiguous from `start_offset`, and the first is never finished.

    Attributes:
        policy: the group's current settings. The caller sets it before a change.
        intent: the append of dead letters whose outcome the runs do not show yet.
        totals: the number of records that have ever failed, by cause.
        new_failures: the offsets that have failed since the caller last cleared this.
        new_delays: the delays for which the caller has yet to set a timer.
    """

    def __init__(self, stored: StoredWindow) -> None:
        self.start_offset = stored.start_offset
        self.first_partition_count = stored.first_partition_count
        self.policy = _DEFAULT_POLICY
        self.intent = stored.intent
        self.totals = dict(zip(FailureCause, (stored.rejected, stored.exhausted, stored.expired), strict=True))
        self.new_failures: list[FailedRange] = []
        self.new_delays: list[RetryDelay] = []
        self._runs: list[_Run] = []
        for run in stored.runs:
            failure = FailureCause(run.failure) if run.failure else None
            self._runs.append(_Run(self.end_offset, run.end_offset, run.delivery_count, failure=failure))

    @property
    def end_offset(self) -> int:
        return self._runs[-1].end if self._runs else self.start_offset

    def stored(self) -> StoredWindow:
        """Return the state without its locks and delays. Acquiring records does not change it."""
        runs: list[StoredRun] = []
        for run in self._runs:
            count = run.delivery_count if run.lock is None else run.delivery_count - 1
            failure = run.failure or 0
            if runs and runs[-1].delivery_count == count and runs[-1].failure == failure:
                runs.pop()
            runs.append(StoredRun(end_offset=run.end, delivery_count=count, failure=failure))
        if runs and runs[-1].delivery_count == 0:
            runs.pop()
        rejected, exhausted, expired = self.totals.values()
        return StoredWindow(
            start_offset=self.start_offset,
            first_partition_count=self.first_partition_count,
            runs=tuple(runs),
            intent=self.intent,
            rejected=rejected,
            exhausted=exhausted,
            expired=expired,
        )

    def locks(self) -> set[RecordLock]:
        """Return the locks that still hold records."""
        return {run.lock for run in self._runs if run.lock is not None}

    def failed(self) -> list[FailedRange]:
        """Return the offsets that wait for their dead letters, in ascending order."""
        return [
            FailedRange(range(run.first, run.end), run.failure, run.delivery_count)
            for run in self._runs
            if run.failure is not None
        ]

    def unfinished_below(self, offset: int) -> list[range]:
        """Return the unfinished offsets below an offset, including those that were never delivered."""
        ranges = [range(run.first, min(run.end, offset)) for run in self._runs if run.delivery_count != _FINISHED]
        ranges.append(range(self.end_offset, offset))
        return [each for each in ranges if each]

    def lag(self, log_start: int, log_end: int) -> int:
        """Count the offsets of the log that are not finished."""
        start = max(log_start, self.start_offset)
        finished = (run for run in self._runs if run.delivery_count == _FINISHED and run.end > start)
        return max(0, log_end - start - sum(run.end - max(run.first, start) for run in finished))

    def next_available(self, window_max: int) -> int | None:
        """Return the first offset that a fetch could take, or None if the window is full."""
        for run in self._runs:
            if run.is_available:
                return run.first
        return self.end_offset if self.end_offset - self.start_offset < window_max else None

    def fit(self, log_start: int, log_end: int) -> None:
        """Forget the offsets that the log does not have. The unfinished ones below its start have expired."""
        for offsets in self.unfinished_below(log_start):
            self._count(FailedRange(offsets, FailureCause.EXPIRED))
        self._runs = self._isolate(log_start, log_end)
        self.start_offset = min(max(self.start_offset, log_start), log_end)
        self._tidy()

    def acquire(
        self, offset: int, batches: Iterable[LogBatch], lock: RecordLock, demand: Demand
    ) -> list[AcquiredRecords]:
        """Lock available records of the batches that the log has from `offset` on, which `next_available` returned.

        Two limits apply. `records_max` is the number that the member asked for. `window_max` is the distance from the
        start offset, whatever the state of the records in between. It bounds the stored state, at the price that one
        unfinished record eventually stops the partition.

        Unless the demand is strict, a batch is sent whole. So the limits then decide only whether a batch is begun, and
        the member gets all of it, as on Kafka.
        """
        taken = 0
        excess = 0 if demand.is_strict else BATCH_EXCESS_MAX
        for batch in batches:
            # No member will ever acknowledge a marker, an aborted batch, or a gap that compaction left between batches.
            skipped_end = batch.first if batch.is_deliverable else batch.end
            if offset < skipped_end:
                self._skip(offset, skipped_end)
                offset = skipped_end
            # This comes after the skip, which may have moved the start offset.
            window_end = self.start_offset + demand.window_max
            # A whole batch or a lowered setting can leave `end_offset` beyond the limit. The records below it stay
            # deliverable, because delivering them again does not enlarge the window.
            if taken >= demand.records_max or offset >= max(window_end, self.end_offset):
                break
            window_end = max(window_end + excess, self.end_offset)
            # The range may include unavailable records. The member then gets fewer than it asked for, never more.
            end = min(batch.end, offset + demand.records_max - taken + excess, window_end)
            count = self._lock(offset, end, lock, is_first=demand.is_first and not taken)
            # After part of a batch, the next iteration would mistake the rest for a gap and finish it.
            if count is None or end < batch.end:
                break
            taken += count
            offset = end
        self._tidy()
        return [
            AcquiredRecords(first_offset=run.first, last_offset=run.end - 1, delivery_count=run.delivery_count)
            for run in self._runs
            if run.lock is lock
        ]

    def skip_undeliverable(self, end: int) -> None:
        """Finish the offsets from the end offset to `end`, which hold no record for the group."""
        self._skip(self.end_offset, end)
        self._tidy()

    def _skip(self, first: int, end: int) -> None:
        self._extend(end)
        for run in self._isolate(first, end):
            if run.is_available:
                run.finish()
        if first == self.start_offset:  # so that the skipped offsets do not fill the window
            self._tidy()

    def _lock(self, first: int, end: int, lock: RecordLock, *, is_first: bool) -> int | None:
        """Lock the available records of a range and count them. Return None if the fetch must take no more.

        A last attempt is delivered alone. Otherwise a record that crashes its consumer would exhaust its neighbours
        too.
        """
        if self.end_offset == first < end:  # the usual case
            self._runs.append(_Run(first, end, 1, lock))
            return end - first
        self._extend(end)
        taken = 0
        for run in self._isolate(first, end):
            if not run.is_available:
                continue
            is_last = is_last_attempt(run.delivery_count + 1, lock.delivery_count_limit)
            if is_last:
                if taken or not is_first:
                    return None
                self._split(run.first + 1)
            run.delivery_count += 1
            run.lock = lock
            if is_last:
                return None
            taken += run.end - run.first
        return taken

    def acknowledge(self, ranges: Iterable[AcknowledgedRange], renewal: RecordLock) -> bool:
        """Apply all verdicts of `renewal`'s member, or none if it lacks a lock. Offsets below the start are ignored."""
        verdicts: list[tuple[_Run, AcknowledgeType]] = []
        is_held = True
        for first, end, verdict in ranges:
            is_held = is_held and end <= self.end_offset
            verdicts += [(run, verdict) for run in self._isolate(first, end)]
        is_held = is_held and all(run.lock and run.lock.member_id == renewal.member_id for run, _ in verdicts)
        for run, verdict in verdicts if is_held else ():
            if verdict is AcknowledgeType.RENEW:
                run.lock = renewal
            elif verdict is AcknowledgeType.RELEASE:
                self._release(run)
            elif verdict is AcknowledgeType.REJECT:
                self._fail(run, FailureCause.REJECTED)
            else:
                run.finish()
        self._tidy()
        return is_held

    def release(self, locks: Collection[RecordLock]) -> None:
        """End the attempts that these locks still cover."""
        for run in self._runs:
            if run.lock in locks:
                self._release(run)
        self._tidy()

    def _release(self, run: _Run) -> None:
        assert run.lock is not None
        if run.delivery_count >= run.lock.delivery_count_limit:
            self._fail(run, FailureCause.EXHAUSTED)
        else:
            run.lock = None
            self._delay(run)

    # --- delays ---

    def _delay(self, run: _Run) -> None:
        if self.policy.backoff_ms:
            run.delay = RetryDelay(self.policy.delay_ms(run.delivery_count))
            self.new_delays.append(run.delay)

    def restart_delays(self) -> None:
        """Delay each record that has a failed attempt, so that a restart never brings a retry forward."""
        for run in self._runs:
            if run.is_available and run.delivery_count:
                self._delay(run)

    def end_delay(self, delay: RetryDelay) -> None:
        """Make the records of a delay available. They may have left the window."""
        for run in self._runs:
            if run.delay is delay:
                run.delay = None
        self._tidy()

    # --- failures ---

    def _fail(self, run: _Run, cause: FailureCause) -> None:
        self._count(FailedRange(range(run.first, run.end), cause, run.delivery_count))
        if self.policy.has_dead_letters:
            run.lock = None
            run.failure = cause
        else:
            run.finish()

    def _count(self, failed: FailedRange) -> None:
        self.totals[failed.cause] += len(failed.offsets)
        self.new_failures.append(failed)

    def announce_letters(self, intent: StoredIntent) -> None:
        """Store where the next dead letters will be appended."""
        self.intent = intent

    def finish_failed(self, offsets: Iterable[int]) -> None:
        """Finish the failed records among these offsets, and end the intent."""
        for offset in offsets:
            for run in self._isolate(offset, offset + 1):
                if run.failure is not None:
                    run.finish()
        self.intent = None
        self._tidy()

    # --- runs ---

    def _extend(self, end: int) -> None:
        if end > self.end_offset:
            self._runs.append(_Run(self.end_offset, end))

    def _isolate(self, first: int, end: int) -> list[_Run]:
        """Split runs at both ends of a range, and return those inside it."""
        return self._runs[self._split(first) : self._split(end)]

    def _split(self, offset: int) -> int:
        """Ensure that no run crosses an offset, and return the number of runs below it."""
        index = bisect_right(self._runs, offset, key=attrgetter("end"))
        if index == len(self._runs) or self._runs[index].first >= offset:
            return index
        run = self._runs[index]
        self._runs.insert(index + 1, replace(run, first=offset))
        run.end = offset
        return index + 1

    def _tidy(self) -> None:
        """Merge equal neighbours, and move the start offset past finished records."""
        runs: list[_Run] = []
        for run in self._runs:
            if not runs and run.delivery_count == _FINISHED:
                self.start_offset = run.end
            elif runs and runs[-1].has_state_of(run):
                runs[-1].end = run.end
            else:
                runs.append(run)
        self._runs = runs
