"""Executes the decisions of a coordinator shard: appends records, sets timers, and responds after the commit.

Records that are decided between two rounds are buffered and become one batch. Transactional records are appended
immediately, as a batch of their producer. A response is sent when everything decided before it is committed, even if it
has no record of its own, because it may reveal an earlier uncommitted decision. When a round fails, all uncommitted
decisions are rolled back and their waiters get a retriable error.

The log's size is bounded. When it has grown enough, all live records are rewritten at its end, one step in each round
(`log_rewrite`). The log start then moves to the rewrite, or to the first transaction that was open when it began.
"""

import logging
from collections import deque
from collections.abc import Callable, Hashable, Iterable, Sequence
from functools import partial
from typing import Final

from exactlog.broker.coordinator.loading import LoadedLog
from exactlog.broker.coordinator.log_rewrite import NO_PRODUCER, LogRewrite
from exactlog.broker.coordinator.machine import Machine
from exactlog.broker.coordinator.pending_records import (
    DecidedRecord,
    KeepAllBuffer,
    RecordBuffer,
    encode_records,
)
from exactlog.broker.coordinator.waiters import NOTIFY_FAILED, fail_waiters, notify_all, send_responses, waiters_of
from exactlog.broker.timers import Timers
from exactlog.core.model.clock import Clock
from exactlog.core.model.decisions import (
    NOTHING,
    CancelTimer,
    CoordinatorRecord,
    Decision,
    Effect,
    PendingResponse,
    ProducerIdentity,
    SetTimer,
    Waiter,
)
from exactlog.core.model.error_code import NO_ERROR, ErrorCode
from exactlog.core.model.errors import EncodeError, InvariantError
from exactlog.core.model.ids import ProducerId, TimestampMs
from exactlog.core.model.limits import COORDINATOR_LOG_BYTES_MAX
from exactlog.core.record.batch_builder import build_batch
from exactlog.core.record.batch_format import BATCH_OVERHEAD, decode_header
from exactlog.core.record.control_record_format import TransactionMarker
from exactlog.storage.group_commit.scheduler import CommitScheduler
from exactlog.storage.partition.partition_log import AppendRejected, PartitionLog

_logger = logging.getLogger(__name__)

_MARKER_BYTES: Final = BATCH_OVERHEAD + 17
_LONG_LOG_FACTOR: Final = 32
_REWRITE_BYTES_PER_S: Final = 16 * 1024
_STOPPED: Final = "%s: the coordinator shard stopped after an internal error and will be reloaded"


def expect_no_effect(effect: Effect) -> None:
    """Handle an effect for a state machine that must never decide one.

    Raises:
        InvariantError: always.
    """
    raise InvariantError(f"no handler for effect {effect!r}")


class ShardRunner[AnyMachine: Machine]:
    """Runs one loaded shard. Used only on the event loop.

    Args:
        on_effect: executes an effect, such as writing markers, after the decision is committed.
        on_broken: called after the runner has resigned because of an unexpected error.
        buffer: an empty buffer for the next batch. The default keeps every record.
        trim_delay_ms: how long the records before a rewrite stay readable.

    Attributes:
        machine: the shard's rules and state.
        is_disk_tight: set while the disk is nearly full. Rewrites then come sooner, and each starts a segment and
            immediately trims the log before it.
    """

    def __init__(
        self,
        partition: PartitionLog,
        machine: AnyMachine,
        *,
        scheduler: CommitScheduler,
        timers: Timers,
        clock: Clock,
        on_effect: Callable[[Effect], None] = expect_no_effect,
        on_broken: Callable[[], None] = lambda: None,
        buffer: RecordBuffer | None = None,
        trim_delay_ms: int = 0,
    ) -> None:
        self.machine = machine
        self.is_disk_tight = False
        self._partition = partition
        partition.is_always_tied = True
        self._scheduler = scheduler
        self._timers = timers
        self._clock = clock
        self._on_effect = on_effect
        self._on_broken = on_broken
        self._timer_keys: set[Hashable] = set()
        self._buffer = KeepAllBuffer() if buffer is None else buffer
        self._is_gathering = False
        self._decided = 0
        """The total number of decided records and markers. A response waits until `_committed` reaches this count.

        Counts are used instead of offsets because buffered records have no offsets yet. The buffer must be appended
        before any transactional batch or marker. Otherwise the log order would differ from the order in the head state.
        """
        self._committed = 0
        self._waiting: deque[tuple[int, Callable[[ErrorCode], None]]] = deque()
        self._term = 0
        """Incremented by each rollback and by resigning. Commit callbacks from an earlier term are ignored.

        A failed round fails every pending batch. Without the term, the second failure would roll back again and discard
        decisions that the first failure's waiters have just made.
        """
        self._log_bytes = 0
        """The bytes appended since the newest rewrite began."""
        self._next_rewrite_ms = 0
        self._live_bytes = 0
        """The bytes that the newest rewrite has appended."""
        self._rewrite: LogRewrite | None = None
        self._trim_delay_ms = trim_delay_ms
        self._is_resigned = False

    @property
    def is_usable(self) -> bool:
        """Whether the runner accepts requests."""
        return not self._is_resigned and self._partition.failure is None

    @property
    def partition(self) -> PartitionLog:
        """The shard's log. Only this runner appends to it."""
        return self._partition

    def start(self, loaded: LoadedLog) -> None:
        """Start the shard after its machine has been restored."""
        self._log_bytes = loaded.size_bytes
        self._live_bytes = loaded.live_bytes
        self.decide(lambda machine, now_ms: machine.loaded(now_ms=now_ms))

    # --- deciding -----------------------------------------------------------------------------------------------

    def decide(
        self,
        work: Callable[[AnyMachine, int], Decision],
        *,
        request_waiter: Waiter | None = None,
        waiters: Iterable[Waiter] = (),
        on_effect_now: Callable[[Effect], None] | None = None,
    ) -> None:
        """Call the state machine and execute its decision. An unexpected error stops only this shard.

        Args:
            request_waiter: the waiter of the request. It is failed if the shard can no longer decide.
            waiters: the same for a decision on several requests.
            on_effect_now: if given, it executes the effects immediately, instead of `on_effect` after the commit. Use
                it only while a round is being gathered, and only if that round cannot store the effects without the
                decision.
        """
        if self._is_resigned or (on_effect_now is not None and self._partition.failure is not None):
            fail_waiters(waiters if request_waiter is None else [request_waiter])
            return
        decision = NOTHING
        now_ms = self._clock.now_ms()
        try:
            decision = work(self.machine, now_ms)
            if decision.records and not self._record(decision, now_ms):
                return
            if decision.timers:
                self._set_timers(decision.timers)
            responses, effects = decision.responses, decision.effects
            if on_effect_now is not None:
                if responses:
                    self.when_committed(partial(self._on_decision_committed, responses, ()))
                for effect in effects:
                    self._run_effect(on_effect_now, effect)
            elif responses or effects:
                self.when_committed(partial(self._on_decision_committed, responses, effects))
        except Exception:
            _logger.critical(_STOPPED, self._partition.topic_partition, exc_info=True)
            pending = waiters if request_waiter is None else [request_waiter]
            self._stop_after_error((*pending, *waiters_of(decision)))
            return
        if decision.immediate_responses:
            send_responses(decision.immediate_responses, request_waiter=request_waiter)

    def write(self, records: Sequence[CoordinatorRecord], *, now_ms: TimestampMs) -> bool:
        """Execute a decision that has only non-transactional records. Return False if that stopped the shard."""
        try:
            self._buffer.add(records, now_ms=now_ms)
            self._gather(records)
        except Exception:
            _logger.critical(_STOPPED, self._partition.topic_partition, exc_info=True)
            self._stop_after_error()
            return False
        return True

    def _record(self, decision: Decision, now_ms: TimestampMs) -> bool:
        """Buffer or append the decision's records. On failure, fail its waiters and return False."""
        producer, decided = decision.producer, decision.records
        records: list[DecidedRecord] = []
        try:
            if producer is None:
                self._buffer.add(decided, now_ms=now_ms)
            else:
                records = encode_records(decided, now_ms=now_ms)
        except EncodeError as error:  # Only this request is affected.
            _logger.error("%s: cannot encode a coordinator record: %s", self._partition.topic_partition, error)
            fail_waiters(waiters_of(decision), ErrorCode.UNKNOWN_SERVER_ERROR)
            return False
        if producer is None:
            self._gather(decided)
            return True
        rejection = self._append_pending(records, producer)
        if rejection is not NO_ERROR:
            self._reject(rejection, partial(fail_waiters, waiters_of(decision)))
        return rejection is NO_ERROR

    def _on_decision_committed(
        self, responses: Sequence[PendingResponse], effects: Sequence[Effect], error: ErrorCode
    ) -> None:
        """Send the responses and run the effects of a decision, or fail its waiters if it was not committed."""
        if error is not NO_ERROR:
            fail_waiters([response.waiter for response in responses], error)
            return
        send_responses(responses)
        for effect in effects:
            self._run_effect(self._on_effect, effect)

    @property
    def is_settled(self) -> bool:
        """Whether no decision is waiting to be committed."""
        return self._is_resigned or self._committed == self._decided

    def when_committed(self, callback: Callable[[ErrorCode], None]) -> None:
        """Call back when all current decisions are committed (NONE) or have failed, immediately if none is pending."""
        if self._is_resigned:
            callback(ErrorCode.NOT_COORDINATOR)
        elif self._committed == self._decided:
            callback(NO_ERROR)
        else:
            self._waiting.append((self._decided, callback))
            if self._buffer.count:
                self._scheduler.expedite_deferred()

    def write_marker(
        self,
        marker: TransactionMarker,
        identity: ProducerIdentity,
        *,
        transaction_version: int,
        rejected: Callable[[ErrorCode], None],
        time_ms: int,
    ) -> bool:
        """End a producer's transaction in this shard, which applies or discards its pending records.

        Args:
            marker: commit or abort, and the coordinator epoch.
            identity: the producer id, and the epoch that the marker carries.
            transaction_version: 2 if that epoch is above the transaction's own epoch (KIP-890).
            rejected: called once with the error if the marker is not appended.
            time_ms: the time of the transaction's outcome.

        Returns:
            Whether the marker was appended. Use `when_committed` to wait for its commit.
        """
        rejection = ErrorCode.NOT_COORDINATOR
        try:
            if not self._is_resigned:
                rejection = self._append_marker(marker, identity, time_ms, transaction_version=transaction_version)
        except Exception:
            _logger.critical(_STOPPED, self._partition.topic_partition, exc_info=True)
            self._stop_after_error()
        if rejection is NO_ERROR:
            return True
        self._reject(rejection, rejected)
        return False

    def _reject(self, rejection: ErrorCode, then: Callable[[ErrorCode], None]) -> None:
        """Report a rejection once the state behind it is committed. If that commit fails, report a retriable error."""
        self.when_committed(lambda error: then(rejection if error is NO_ERROR else error))

    def _set_timers(self, changes: Iterable[SetTimer | CancelTimer]) -> None:
        for change in changes:
            if isinstance(change, SetTimer):
                self._timer_keys.add(change.key)
                self._timers.set((self, change.key), change.delay_ms, partial(self._time_out, change.key))
            else:
                self._timer_keys.discard(change.key)
                self._timers.cancel((self, change.key))

    def _time_out(self, key: Hashable) -> None:
        self._timer_keys.discard(key)
        self.decide(lambda machine, now_ms: machine.time_out(key, now_ms=now_ms))

    def _run_effect(self, handler: Callable[[Effect], None], effect: Effect) -> None:
        """Execute an effect. If it raises, stop the shard. The next load finds the effect still to be done."""
        if self._is_resigned:
            return
        try:
            handler(effect)
        except Exception:
            _logger.critical(_STOPPED, self._partition.topic_partition, exc_info=True)
            self._stop_after_error()

    # --- the log ------------------------------------------------------------------------------------------------

    def _gather(self, records: Sequence[CoordinatorRecord]) -> None:
        """Buffer non-transactional records for the next round. A waiter schedules that round in `when_committed`."""
        for record in records:
            self.machine.replay(record)
        self._decided += len(records)
        if not self._is_gathering:
            self._is_gathering = True
            self._scheduler.with_next_round(self._append_gathered)

    def _append_gathered(self) -> None:
        """Append the buffer as a round is gathered. An error here stops this shard and does not propagate."""
        self._is_gathering = False
        if self._is_resigned:
            return
        try:
            self._append_buffered()
        except Exception:
            _logger.critical(_STOPPED, self._partition.topic_partition, exc_info=True)
            self._stop_after_error()

    def _append_buffered(self) -> bool:
        """Append the buffered records as one batch. Return False if that failed and they were rolled back."""
        count = self._buffer.count
        if not count:
            return True
        records = self._buffer.take()
        rejected = self._append(records, then=partial(self._on_records_committed, records, None, count))
        if rejected is not None:
            self._roll_back(rejected.error_code)
            return False
        return self._rewrite_if_due()

    def _append_pending(self, records: list[DecidedRecord], producer: ProducerIdentity) -> ErrorCode:
        """Append transactional records immediately. The partition may reject them, and the state is then unchanged."""
        if not self._append_buffered():
            return ErrorCode.NOT_COORDINATOR
        producer_id = producer.producer_id
        then = partial(self._on_records_committed, records, producer_id, len(records))
        rejected = self._append(records, producer, then=then)
        if rejected is not None:
            return self._reason(rejected)
        for record in records:
            self.machine.replay(record.decided, producer_id=producer_id)
        self._decided += len(records)
        return NO_ERROR if self._rewrite_if_due() else ErrorCode.NOT_COORDINATOR

    def _append_marker(
        self, marker: TransactionMarker, identity: ProducerIdentity, time_ms: int, *, transaction_version: int
    ) -> ErrorCode:
        if not self._append_buffered():
            return ErrorCode.NOT_COORDINATOR
        outcome = self._partition.append_marker(
            marker,
            producer_id=identity.producer_id,
            producer_epoch=identity.producer_epoch,
            transaction_version=transaction_version,
            now_ms=time_ms,
        )
        if isinstance(outcome, AppendRejected):
            return self._reason(outcome)
        self._log_bytes += _MARKER_BYTES
        self._await_commit(partial(self._on_marker_committed, identity.producer_id, marker))
        self.machine.replay_marker(identity.producer_id, is_commit=marker.is_commit)
        self._decided += 1
        return NO_ERROR if self._rewrite_if_due() else ErrorCode.NOT_COORDINATOR

    def _reason(self, rejected: AppendRejected) -> ErrorCode:
        """Return the error for a rejected append. If the partition is offline, also roll back all pending decisions."""
        if self._partition.failure is None:
            return rejected.error_code
        self._roll_back(rejected.error_code)
        return ErrorCode.NOT_COORDINATOR

    def _append(
        self, records: list[DecidedRecord], producer: ProducerIdentity = NO_PRODUCER, *, then: Callable[[], None]
    ) -> AppendRejected | None:
        """Append one batch and call `then` when it is committed. Return the rejection, if any."""
        batch = build_batch(
            records,
            producer_id=producer.producer_id,
            producer_epoch=producer.producer_epoch,
            is_transactional=producer is not NO_PRODUCER,
        )
        now_ms = self._clock.now_ms()
        outcome = self._partition.append(
            decode_header(batch), memoryview(batch), now_ms=now_ms, is_client=False, is_verified=True
        )
        if isinstance(outcome, AppendRejected):
            return outcome
        self._log_bytes += len(batch)
        self._await_commit(then)
        return None

    def _await_commit(self, then: Callable[[], None]) -> None:
        """Call `then` when the last append is committed, or roll back if it fails."""
        self._partition.when_committed(partial(self._on_append_finished, self._term, then))

    def _on_append_finished(self, term: int, then: Callable[[], None], error: ErrorCode) -> None:
        if term != self._term:
            return
        if error is NO_ERROR:
            then()
        else:
            self._roll_back(error)

    def _on_records_committed(self, records: list[DecidedRecord], producer_id: ProducerId | None, count: int) -> None:
        for record in records:
            self.machine.replay_committed(record.decided, producer_id=producer_id)
        self._advance_committed(self._committed + count)

    def _on_marker_committed(self, producer_id: ProducerId, marker: TransactionMarker) -> None:
        self.machine.replay_marker_committed(producer_id, is_commit=marker.is_commit)
        self._advance_committed(self._committed + 1)

    def _advance_committed(self, committed: int) -> None:
        self._committed = committed
        waiting = self._waiting
        while waiting and waiting[0][0] <= committed:
            try:
                waiting.popleft()[1](NO_ERROR)
            except Exception:  # Later waiters must still be notified.
                _logger.exception(NOTIFY_FAILED)

    def _roll_back(self, error: ErrorCode) -> None:
        """Discard all uncommitted decisions and fail their waiters."""
        name, reason = self._partition.topic_partition, self._partition.storage_error or error.name
        _logger.error("%s: cannot write coordinator records, rolling back (%s)", name, reason)
        self._term += 1
        self._decided = self._committed
        self._rewrite = None
        self._buffer.clear()
        waiting, self._waiting = self._waiting, deque()
        self.decide(lambda machine, now_ms: machine.reset(now_ms=now_ms))
        # This comes after the reset, because some callbacks make new decisions.
        notify_all([callback for _, callback in waiting], ErrorCode.NOT_COORDINATOR)

    # --- bounding the log ---------------------------------------------------------------------------------------

    def _rewrite_if_due(self) -> bool:
        """Begin to rewrite the live records if the log has grown too large. Return False if an append fails.

        The rewrite only repeats existing values, so a crash at any point in it leaves the state unchanged.
        """
        if self._log_bytes <= COORDINATOR_LOG_BYTES_MAX or self._rewrite is not None:
            return True
        # A rewrite waits for three new bytes for each live one, so that it adds little to the writes. In a long log it
        # waits for only one, because the load is then the larger cost.
        is_long = self.is_disk_tight or self._log_bytes > _LONG_LOG_FACTOR * COORDINATOR_LOG_BYTES_MAX
        if self._log_bytes <= (2 if is_long else 4) * self._live_bytes:
            return True
        # A busy shard writes those bytes many times a second, and rewrites would then take a tenth of its time.
        if not is_long and self._clock.monotonic_ms() < self._next_rewrite_ms:
            return True
        self._log_bytes = 0
        if self.is_disk_tight:
            self._partition.roll()
        self._rewrite = LogRewrite(self.machine, self._partition)
        return self._append_step(self._rewrite)

    def _append_step(self, rewrite: LogRewrite) -> bool:
        """Append the next step of the rewrite. The buffer must be empty. Return False if an append fails."""
        for producer, records in rewrite.take_step(now_ms=self._clock.now_ms()):
            rejected = self._append(records, producer, then=_nothing)
            if rejected is not None:
                self._roll_back(rejected.error_code)
                return False
        self._live_bytes = rewrite.live_bytes
        if rewrite.is_finished:
            self._next_rewrite_ms = self._clock.monotonic_ms() + self._live_bytes // _REWRITE_BYTES_PER_S * 1000
            self._rewrite = None
            self._await_commit(partial(self._trim_soon, rewrite.kept_from))
        else:
            self._await_commit(partial(self._scheduler.with_next_round, partial(self._continue_rewrite, rewrite)))
        return True

    def _continue_rewrite(self, rewrite: LogRewrite) -> None:
        try:
            if rewrite is self._rewrite and self._append_buffered():
                self._append_step(rewrite)
        except Exception:
            _logger.critical(_STOPPED, self._partition.topic_partition, exc_info=True)
            self._stop_after_error()

    def _trim_soon(self, offset: int) -> None:
        """Delete the log before an offset, once the readers that follow the log have had time to pass it."""
        trim = partial(self._trim, offset)
        if self._trim_delay_ms and not self.is_disk_tight:
            self._timers.set(trim, self._trim_delay_ms, trim)
        else:
            trim()

    def _trim(self, offset: int) -> None:
        if not self._is_resigned:
            self._partition.move_log_start(offset)

    # --- stopping -----------------------------------------------------------------------------------------------

    def _stop_after_error(self, pending: Iterable[Waiter] = ()) -> None:
        """Resign after an unexpected error, and cancel the round if it is being gathered."""
        self._scheduler.mark_incomplete()
        self.resign(pending)
        self._on_broken()

    def append_decided(self) -> None:
        """Append the buffered records before resigning, because data that depends on them may already be appended."""
        self._append_gathered()

    def resign(self, also: Iterable[Waiter] = ()) -> None:
        """Stop deciding, and fail all waiters with NOT_COORDINATOR so that their clients retry.

        Args:
            also: further waiters, which neither the machine nor a pending response knows about.
        """
        if self._is_resigned:
            return
        self._is_resigned = True
        self._rewrite = None
        self._term += 1
        for key in self._timer_keys:
            self._timers.cancel((self, key))
        waiting, self._waiting = self._waiting, deque()
        notify_all([callback for _, callback in waiting], ErrorCode.NOT_COORDINATOR)
        fail_waiters((*self.machine.resign(), *also))


def _nothing() -> None:
    """Do nothing, because a rewrite changes no state."""
