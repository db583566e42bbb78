"""The delivery state of one share group in one partition.

All records below the start offset are finished, and none from the end offset on has been delivered. In the window
between them, a record is in one of five states:

    available   a fetch may lock it
    locked      a member is working on it
    delayed     an attempt has failed, and the next one is not due yet
    failed      it was rejected or has reached the delivery limit, and waits for its dead letters
    finished    it was accepted, has its dead letters or needs none, or is not meant for consumers

Only the unfinished records take space (`runs`), so the window can span any distance while a record waits for a retry.

Locks and delays are not stored. After a restart the interrupted attempt does not count, and delays begin again.
"""

from collections.abc import Collection, Iterable, Mapping
from enum import IntEnum
from itertools import groupby, takewhile
from typing import Final, NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from exactlog.core.group.share.failures import FailedRange, FailureCause, FailurePolicy
from exactlog.core.group.share.runs import RecordLock, RetryDelay, Run, Runs
from exactlog.core.group.share.share_group_format import SeparateRun, StoredIntent, StoredRun, StoredWindow
from exactlog.core.protocol.messages.share_acknowledge import AcknowledgementBatch
from exactlog.core.protocol.messages.share_fetch import AcquiredRecords

BATCH_EXCESS_MAX: Final = 10_000
"""How many records a fetch may take beyond its limits, to complete a batch. librdkafka's batches have at most this."""

RUNS_MAX: Final = 20_000
"""With this many unfinished runs, a window takes no new records. That bounds its memory and its stored state."""
JOINED_RUNS_MAX: Final = 2_000
"""The same limit in a cluster whose format does not allow separate runs yet."""
SEPARATE_FROM_RUNS = 64
"""A window with more runs stores each in a record of its own. With a quarter of this, it joins them again."""

_FINISHED: Final = -1
_DEFAULT_POLICY: Final = FailurePolicy()


class AcknowledgeType(IntEnum):
    """A member's verdict on a record, with Kafka's numbering. `GAP` reports that an offset has no record."""

    GAP = 0
    ACCEPT = 1
    RELEASE = 2
    REJECT = 3
    RENEW = 4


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
        in_flight_max: the limit on all members' locked records, together with those that wait for dead letters.
        is_strict: whether the limits apply even in the middle of a batch.
        is_first: whether the fetch has no records yet.
    """

    records_max: int
    in_flight_max: int
    runs_max: int = RUNS_MAX
    is_strict: bool
    is_first: bool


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
    """The state of one share partition.

    Attributes:
        policy: the group's current settings. The caller sets it before a change.
        intent: the append of dead letters whose outcome the runs do not show yet.
        totals: the number of records that have ever failed, by cause.
        written: the window's latest record.
        is_changed: whether the state needs new records. Locking records and ending delays do not set this.
        new_failures: the offsets that have failed since the caller last cleared this.
        new_delays: the delays for which the caller has yet to set a timer, by their duration.
    """

    def __init__(self, stored: StoredWindow) -> None:
        self.end_offset = stored.start_offset
        self.first_partition_count = stored.first_partition_count
        self.policy = _DEFAULT_POLICY
        self.intent = stored.intent
        self.totals = dict(zip(FailureCause, (stored.rejected, stored.exhausted, stored.expired), strict=True))
        self.written = stored
        self.is_changed = False
        self.new_failures: list[FailedRange] = []
        self.new_delays: dict[int, RetryDelay] = {}
        self._runs = Runs()
        for run in stored.runs:
            self._load_run(self.end_offset, run)

    @property
    def start_offset(self) -> int:
        return next(iter(self._runs)).first if self._runs else self.end_offset

    # --- stored state ---

    def _load_run(self, first: int, stored: StoredRun | SeparateRun) -> None:
        if stored.delivery_count != _FINISHED:
            failure = FailureCause(stored.failure) if stored.failure else None
            self._runs.append(Run(first, stored.end_offset, stored.delivery_count, failure))
        self.end_offset = stored.end_offset

    def load_separate_runs(self, stored_runs: Mapping[int, SeparateRun]) -> None:
        """Complete a window after all records were replayed. Only its own record says whether these runs count."""
        if self.written.separate_runs_end:
            for first in sorted(stored_runs):
                self._load_run(first, stored_runs[first])
            self.end_offset = self.written.separate_runs_end
            self._runs.touched.update(stored_runs)  # neighbours may have been merged

    def take_records(
        self, stored_runs: Mapping[int, SeparateRun], *, may_separate: bool
    ) -> tuple[StoredWindow, dict[int, SeparateRun | None]]:
        """Return the window's next record, and the changes of its separate runs by first offset. None deletes one.

        Each acknowledgement rewrites the window's record. So a window with many runs keeps them out of that record, and
        writes only those that have changed. The caller must commit all of these records together.
        """
        was_separate = bool(self.written.separate_runs_end)
        changes: dict[int, SeparateRun | None]
        if may_separate and len(self._runs) > SEPARATE_FROM_RUNS // (4 if was_separate else 1):
            self.written = replace(self._without_runs(), separate_runs_end=self.end_offset)
            firsts = self._runs.touched if was_separate else {*stored_runs, *(run.first for run in self._runs)}
            current = ((first, self._separate_run(first)) for first in sorted(firsts))
            changes = {first: run for first, run in current if run != stored_runs.get(first)}
        else:
            self.written = self.stored()
            changes = dict.fromkeys(stored_runs)
        self._runs.touched.clear()
        self.is_changed = False
        return self.written, changes

    def _separate_run(self, first: int) -> SeparateRun | None:
        if (run := self._runs.starting_at(first)) is None:
            return None
        count, failure = run.stored_state
        return SeparateRun(end_offset=run.end, delivery_count=count, failure=failure)

    def stored(self) -> StoredWindow:
        """Return the state as one record, without its locks and delays. Acquiring records does not change it."""
        runs: list[StoredRun] = []
        end = self.start_offset
        for run in self._runs:
            count, failure = run.stored_state
            if end < run.first:
                runs.append(StoredRun(end_offset=run.first, delivery_count=_FINISHED))
            elif runs and runs[-1].delivery_count == count and runs[-1].failure == failure:
                runs.pop()
            runs.append(StoredRun(end_offset=run.end, delivery_count=count, failure=failure))
            end = run.end
        if end < self.end_offset:
            runs.append(StoredRun(end_offset=self.end_offset, delivery_count=_FINISHED))
        elif runs and runs[-1].delivery_count == 0:
            runs.pop()
        return replace(self._without_runs(), runs=tuple(runs))

    def _without_runs(self) -> StoredWindow:
        rejected, exhausted, expired = self.totals.values()
        return StoredWindow(
            start_offset=self.start_offset,
            first_partition_count=self.first_partition_count,
            intent=self.intent,
            rejected=rejected,
            exhausted=exhausted,
            expired=expired,
        )

    # --- queries ---

    def locks(self) -> set[RecordLock]:
        """Return the locks that still hold records."""
        return set(self._runs.locks)

    def count_locked(self, lock: RecordLock) -> int:
        return sum(run.end - run.first for run in self._runs.held_by(lock))

    def failed(self) -> list[FailedRange]:
        """Return the offsets that wait for their dead letters, in ascending order."""
        return [
            FailedRange(range(run.first, run.end), FailureCause(run.stored_state[1]), run.delivery_count)
            for run in self._runs.held_by(FailureCause.REJECTED, FailureCause.EXHAUSTED)
        ]

    def unfinished_below(self, offset: int) -> list[range]:
        """Return the unfinished offsets below an offset, including those that were never delivered."""
        below = takewhile(lambda run: run.first < offset, self._runs)
        ranges = [*(range(run.first, min(run.end, offset)) for run in below), range(self.end_offset, offset)]
        return [each for each in ranges if each]

    def lag(self, log_start: int, log_end: int) -> int:
        """Count the offsets of the log that are not finished."""
        return sum(max(0, each.stop - max(each.start, log_start)) for each in self.unfinished_below(log_end))

    def first_available(self) -> int:
        """Return the first offset that is available or was never delivered."""
        first = self._runs.first_available()
        return self.end_offset if first is None else first

    def next_available(self, demand: Demand) -> int | None:
        """Return the first offset that a fetch could take, or None if a limit leaves it none."""
        offset = self.first_available()
        is_full = self._runs.in_flight >= demand.in_flight_max or not self._has_room_for(offset, demand)
        return None if is_full else offset

    def _has_room_for(self, offset: int, demand: Demand) -> bool:
        """A retry always has room, because only retries can empty a full window."""
        return offset < self.end_offset or len(self._runs) < demand.runs_max

    # --- deliveries ---

    def fit(self, log_start: int, log_end: int) -> None:
        """Forget the offsets that the log does not have. The unfinished ones below its start have expired."""
        for offsets in self.unfinished_below(log_start):
            self._count(FailedRange(offsets, FailureCause.EXPIRED))
        for run in self._runs.isolate(0, log_start):
            self._finish(run)
        for run in self._runs.isolate(log_end, self.end_offset):
            self._finish(run)
        self.end_offset = min(max(self.end_offset, log_start), log_end)
        self.is_changed = True

    def acquire(
        self, offset: int, batches: Iterable[LogBatch], lock: RecordLock, demand: Demand
    ) -> list[AcquiredRecords]:
        """Lock available records of the batches that the log has from `offset` on, which `next_available` returned.

        Unless the demand is strict, a batch is sent whole. So the limits then decide only whether a batch is begun, and
        the member gets all of it, as on Kafka.
        """
        taken = 0
        records_max = min(demand.records_max, demand.in_flight_max - self._runs.in_flight)
        excess = 0 if demand.is_strict else BATCH_EXCESS_MAX
        for batch in batches:
            # No member will ever acknowledge a marker, an aborted batch, or a gap that compaction left between batches.
            skipped_end = batch.first if batch.is_deliverable else batch.end
            if offset < skipped_end:
                self._skip(offset, skipped_end)
                offset = skipped_end
            if taken >= records_max or not self._has_room_for(offset, demand):
                break
            # The range may include unavailable records. The member then gets fewer than it asked for, never more.
            end = min(batch.end, offset + records_max - taken + excess)
            count = self._lock(offset, end, lock, is_first=demand.is_first and not taken)
            # After part of a batch, the next iteration would mistake the rest for a gap and finish it.
            if count is None or end < batch.end:
                break
            taken += count
            offset = end
        return _acquired_ranges(self._runs.held_by(lock))

    def skip_undeliverable(self, end: int) -> None:
        """Finish the offsets from the end offset to `end`, which hold no record for the group."""
        self._skip(self.end_offset, end)

    def _skip(self, first: int, end: int) -> None:
        for run in self._runs.isolate(first, end):
            if run.holder is None:
                self._finish(run)
        if end > self.end_offset:
            self.end_offset = end
            self.is_changed = True

    def _lock(self, first: int, end: int, lock: RecordLock, *, is_first: bool) -> int | None:
        """Lock the available records of a range and count them. Return None if the fetch must take no more.

        A last attempt is delivered alone. Otherwise a record that crashes its consumer would exhaust its neighbours
        too.
        """
        taken = 0
        for run in self._runs.isolate(first, end) if first < self.end_offset else ():
            if run.holder is not None:
                continue
            is_last = is_last_attempt(run.delivery_count + 1, lock.delivery_count_limit)
            if is_last:
                if taken or not is_first:
                    return None
                self._runs.split(run.first + 1)
            run.delivery_count += 1
            self._runs.hold(run, lock)
            if is_last:
                return None
            taken += run.end - run.first
        if end > self.end_offset:
            taken += end - self.end_offset
            self._runs.append(Run(self.end_offset, end, 1, lock))
            self.end_offset = end
        return taken

    def acknowledge(self, ranges: Iterable[AcknowledgedRange], renewal: RecordLock) -> bool:
        """Apply all verdicts of `renewal`'s member, or none if it lacks a lock. Offsets below the start are ignored."""
        verdicts: list[tuple[Run, AcknowledgeType]] = []
        start = self.start_offset
        for first, end, verdict in ranges:
            own = [
                run
                for run in self._runs.isolate(first, end)
                if isinstance(run.holder, RecordLock) and run.holder.member_id == renewal.member_id
            ]
            if sum(run.end - run.first for run in own) < end - max(first, start):
                return False
            verdicts += [(run, verdict) for run in own]
        for run, verdict in verdicts:
            if verdict is AcknowledgeType.RENEW:
                self._runs.hold(run, renewal)
            elif verdict is AcknowledgeType.RELEASE:
                self._release(run)
            elif verdict is AcknowledgeType.REJECT:
                self._fail(run, FailureCause.REJECTED)
            else:
                self._finish(run)
        return True

    def release(self, locks: Collection[RecordLock]) -> None:
        """End the attempts that these locks still cover."""
        for run in self._runs.held_by(*locks):
            self._release(run)

    def _release(self, run: Run) -> None:
        assert isinstance(run.holder, RecordLock)
        if run.delivery_count >= run.holder.delivery_count_limit:
            self._fail(run, FailureCause.EXHAUSTED)
        else:
            self._delay(run)
            self.is_changed = True

    def _finish(self, run: Run) -> None:
        self._runs.remove(run)
        self.is_changed = True

    # --- delays ---

    def _delay(self, run: Run) -> None:
        delay = None
        if self.policy.backoff_ms:
            duration_ms = self.policy.delay_ms(run.delivery_count)
            delay = self.new_delays.setdefault(duration_ms, RetryDelay())
        self._runs.hold(run, delay)

    def restart_delays(self) -> None:
        """Delay each record that has a failed attempt, so that a restart never brings a retry forward."""
        for run in self._runs.held_by(None):
            if run.delivery_count:
                self._delay(run)

    def end_delay(self, delay: RetryDelay) -> None:
        """Make the records of a delay available. They may have left the window."""
        for run in self._runs.held_by(delay):
            self._runs.hold(run, None)

    # --- failures ---

    def _fail(self, run: Run, cause: FailureCause) -> None:
        self._count(FailedRange(range(run.first, run.end), cause, run.delivery_count))
        if self.policy.has_dead_letters:
            self._runs.hold(run, cause)
        else:
            self._finish(run)

    def _count(self, failed: FailedRange) -> None:
        self.totals[failed.cause] += len(failed.offsets)
        self.new_failures.append(failed)
        self.is_changed = True

    def announce_letters(self, intent: StoredIntent) -> None:
        """Store where the next dead letters will be appended."""
        self.intent = intent
        self.is_changed = True

    def finish_failed(self, offsets: Iterable[int]) -> None:
        """Finish the failed records among these offsets, and end the intent."""
        for offset in offsets:
            for run in self._runs.isolate(offset, offset + 1):
                if isinstance(run.holder, FailureCause):
                    self._finish(run)
        self.intent = None
        self.is_changed = True


def _acquired_ranges(runs: Iterable[Run]) -> list[AcquiredRecords]:
    """Describe ascending runs, with one range for adjacent ones that have the same delivery count."""
    ranges: list[AcquiredRecords] = []
    for run in runs:
        first = run.first
        if ranges and (ranges[-1].last_offset + 1, ranges[-1].delivery_count) == (first, run.delivery_count):
            first = ranges.pop().first_offset
        ranges.append(AcquiredRecords(first_offset=first, last_offset=run.end - 1, delivery_count=run.delivery_count))
    return ranges
