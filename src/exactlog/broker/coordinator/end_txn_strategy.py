"""The three protocols for ending a transaction. The coordinator chooses one at startup.

All three keep two rules. A marker must never survive a crash without the record of the outcome that it carries.
An outcome must never survive without the data that it commits. The more a round guarantees, the fewer rounds it takes:

    strategy         used with                     data          Prepare   markers    Complete
    AtomicEnd        the commit journal            round <= n    none      n          n
    OrderedEnd       flush mode interval or none   round < n     n, first  n          round > n
    SyncedFilesEnd   commit.engine=files           round < n     n         round > n  after the markers

In each case the EndTxn response is sent when round n is committed. `AtomicEnd` writes a Prepare record in round n only
if a partition cannot take its marker yet.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Final, Protocol

from msgspec import Struct

from exactlog.broker.coordinator.shard_runner import ShardRunner
from exactlog.broker.coordinator.transaction_fault_points import END_BEFORE_PREPARE
from exactlog.core.model.decisions import Decision, Waiter
from exactlog.core.model.error_code import NO_ERROR, ErrorCode
from exactlog.core.transaction.requests import EndOutcome, EndRequest, ErrorOutcome, WriteMarkers
from exactlog.core.transaction.shard import TransactionShard
from exactlog.storage.engines.port import RoundGuarantee
from exactlog.storage.group_commit.scheduler import CommitScheduler
from exactlog.storage.partition.waiters import WaitFunction

TransactionRunner = ShardRunner[TransactionShard]
AppendMarkers = Callable[[WriteMarkers], bool]


class Coordinator(Protocol):
    """What a strategy needs from the transaction coordinator."""

    def uncommitted_writes(self, runner: TransactionRunner, request: EndRequest) -> list[WaitFunction]:
        """Return one wait function for each log that holds uncommitted writes of the transaction."""

    def append_markers(self, effect: WriteMarkers) -> bool:
        """Try to append the markers of an outcome to an atomic round. See `MarkerWriter.append_all`."""

    def write_markers(self, effect: Struct, *, in_round_of: TransactionRunner | None = None) -> None:
        """Write the markers of an outcome, then complete the transaction. See `MarkerWriter.write_all`."""


class EndTxnStrategy(ABC):
    """Decides when the outcome of an EndTxn request and its markers are appended."""

    def __init__(self, coordinator: Coordinator, rounds: CommitScheduler) -> None:
        self._coordinator = coordinator
        self._rounds = rounds

    def begin(self, end: "PendingEnd") -> None:
        """Wait until the transaction's writes are committed, then `prepare`."""
        uncommitted = self._coordinator.uncommitted_writes(end.runner, end.request)
        if uncommitted:
            end.wait(uncommitted)
        else:
            self.prepare(end)

    @abstractmethod
    def prepare(self, end: "PendingEnd") -> None:
        """Arrange for the outcome to be decided and appended."""


class SyncedFilesEnd(EndTxnStrategy):
    """Commits the outcome before it appends any marker, because a crash can keep any subset of a round."""

    def prepare(self, end: "PendingEnd") -> None:
        """Decide the outcome now. The shard runner starts the markers when it is committed."""
        end.decide()


class OrderedEnd(EndTxnStrategy):
    """Puts the outcome and the markers in one round, which writes the coordinator's partition first."""

    def __init__(self, coordinator: Coordinator, rounds: CommitScheduler) -> None:
        super().__init__(coordinator, rounds)
        self._ends: list[PendingEnd] = []
        """The requests to decide when the next round is gathered.

        Deciding there guarantees that the outcome and the markers share a round, and that a failure between the two
        cancels it (`CommitScheduler.mark_incomplete`).
        """
        self._append_markers: AppendMarkers | None = None

    def prepare(self, end: "PendingEnd") -> None:
        """Queue the request for the next round."""
        end.expect()
        if not self._ends:
            self._rounds.before_next_round(self._decide_all)
        self._ends.append(end)

    def _decide_all(self) -> None:
        ends, self._ends = self._ends, []
        for end in ends:
            end.decide(partial(self._write_markers, end.runner), self._append_markers)

    def _write_markers(self, runner: TransactionRunner, effect: Struct) -> None:
        self._coordinator.write_markers(effect, in_round_of=runner)


class AtomicEnd(OrderedEnd):
    """Puts the markers, the Complete record and any remaining data in one all-or-nothing round."""

    def __init__(self, coordinator: Coordinator, rounds: CommitScheduler) -> None:
        super().__init__(coordinator, rounds)
        self._append_markers = coordinator.append_markers

    def begin(self, end: "PendingEnd") -> None:
        """Do not wait: each write of the transaction is committed, is in the same round, or has got an error."""
        self.prepare(end)


STRATEGIES: Final[Mapping[RoundGuarantee, type[EndTxnStrategy]]] = {
    RoundGuarantee.ATOMIC: AtomicEnd,
    RoundGuarantee.ORDERED: OrderedEnd,
    RoundGuarantee.PER_PARTITION: SyncedFilesEnd,
}


class PendingEnd(Struct, eq=False):
    """An EndTxn request whose outcome is not decided yet.

    While it is queued behind earlier requests of its transactional id, it is the `Waiter` of that queue entry.
    """

    _strategy: EndTxnStrategy
    runner: TransactionRunner
    request: EndRequest
    _waiter: Waiter
    _missing: int = 0
    _is_expected: bool = False
    """Whether the shard counts this request in `expect_end`, and so defers later requests of the transactional id.

    It must be set before any wait. Otherwise a pipelined write of the next transaction would join this one.
    """

    def queue(self) -> None:
        """Wait behind the deferred requests of the same transactional id."""
        self.runner.decide(
            lambda shard, now_ms: shard.queue_end(self.request, self, now_ms=now_ms), request_waiter=self
        )

    def respond(self, outcome: Struct) -> None:
        """Leave the queue, because the earlier requests are done or the wait timed out."""
        error = outcome.error_code if isinstance(outcome, ErrorOutcome) else ErrorCode.UNKNOWN_SERVER_ERROR
        if error is NO_ERROR:
            self._is_expected = True
            self._strategy.begin(self)
        else:
            self._waiter.respond(EndOutcome(error_code=error))

    def fail(self, error_code: ErrorCode) -> None:
        """Fail the request, because the shard has stopped."""
        self._waiter.fail(error_code)

    def expect(self) -> None:
        """Close the transaction to requests that arrive from now on."""
        if not self._is_expected:
            self._is_expected = True
            self.runner.machine.expect_end(self.request.transactional_id)

    def wait(self, uncommitted: Sequence[WaitFunction]) -> None:
        """Close the transaction, wait for its uncommitted writes, and then prepare it.

        A write that fails does not stop the request. Its producer got an error, so it is not part of the transaction.
        """
        self.expect()
        self._missing = 1 + len(uncommitted)
        for when_committed in uncommitted:
            when_committed(self._on_write_finished)
        self._on_write_finished(NO_ERROR)

    def decide(
        self, on_effect_now: Callable[[Struct], None] | None = None, append_markers: AppendMarkers | None = None
    ) -> None:
        """Decide the outcome. See `ShardRunner.decide` and `TransactionShard.end` for the arguments."""

        def end(shard: TransactionShard, now_ms: int) -> Decision:
            END_BEFORE_PREPARE.reach()
            return shard.end(
                self.request, self._waiter, was_expected=self._is_expected, append_markers=append_markers, now_ms=now_ms
            )

        self.runner.decide(end, request_waiter=self._waiter, on_effect_now=on_effect_now)

    def _on_write_finished(self, _: ErrorCode) -> None:
        self._missing -= 1
        if not self._missing:
            self._strategy.prepare(self)
