"""Calls the handler inside a SQL transaction, which commits the rows, the positions and the output together.

A batch shares one transaction, because commits are slow, but a record must fail alone. The invariant is that a commit
has the rows and the output of exactly the records that `handle` returns. A failure takes one of three paths:

1. Usually the record's savepoint is rolled back, and the records before it commit.
2. If the failure has ended the whole transaction, the records before it are handled again in a new one. The same
   happens if a signal handler raises once the record's savepoint may be released, which would keep its rows,
   or if the handler's unread rows prevent the use of the savepoint.
3. If the commit itself fails on a deferred constraint, the batch is halved until one record remains.

A batch handler has a savepoint for each list. After path 1, its halves continue in the same transaction. A call that
leaves rows in a temporary table, or reads through another connection, ends its transaction: see `sql.temporary_tables`
and `sql.outside_reads`.

Once its rows have committed, a record can no longer become a dead letter, because a redrive would write them again. So
its output is checked against the topic's limits while its savepoint can still be rolled back.
"""

import asyncio
import logging
from collections.abc import Callable, Sequence
from functools import partial
from operator import call
from time import monotonic
from typing import Any, Final, cast

from exactlog.concurrency.held_tasks import start_task
from exactlog.eos.processing.batch import BATCH_BYTES_MAX, Handled, SkippedOutput, calls_in
from exactlog.eos.processing.calls.caller import CallResults, HandlerCaller
from exactlog.eos.processing.calls.event_loops import RunCoroutine
from exactlog.eos.processing.calls.failures import LETTER_HINT, is_outage, record_failed
from exactlog.eos.processing.calls.list_calls import ListCaller
from exactlog.eos.processing.group.clients import ClientPair
from exactlog.eos.processing.job import ProcessorJob
from exactlog.eos.processing.records import Record, partition_of
from exactlog.eos.processing.sql.progress import SqlProgress
from exactlog.eos.runtime.admin import TopicAdmin
from exactlog.eos.runtime.interruptions import (
    AbortedError,
    DatabaseOutageError,
    LookupInterruptedError,
    OutputRejectedError,
    raising_interruptions,
)
from exactlog.eos.runtime.output import Output, output_bytes
from exactlog.eos.runtime.output_checks import OutputValidator
from exactlog.sql.call_sessions import drop_session, save_session
from exactlog.sql.errors import RejectedError, SerializationError, SharedCommitError
from exactlog.sql.failures import REPEATS_MAX, check_not_interrupted, exceeded_limit
from exactlog.sql.guard import UNFINISHED
from exactlog.sql.locations import database_at, is_async_engine
from exactlog.sql.outside_reads import REPEAT_REASON
from exactlog.sql.postgres_rules import IDLE_MS_MAX, IDLE_TIMEOUT
from exactlog.sql.temporary_tables import TemporaryTables

_logger = logging.getLogger("exactlog.eos")

_SAVEPOINT: Final = "SAVEPOINT exactlog_record"
_NEXT_SAVEPOINT: Final = (f"RELEASE {_SAVEPOINT}", _SAVEPOINT)


class SqlHandlerCaller:
    """Replaces `HandlerCaller` for a processor with a database. No transaction stays open between its methods."""

    def __init__(self, job: ProcessorJob, admin: TopicAdmin, wait: RunCoroutine) -> None:
        self._database = database_at(job.options.database)
        self._database.guard.assign_to_worker(f"Group {job.options.group}", _logger)
        self._job = job
        self._options = job.options
        self._records_max = job.options.records_per_batch_max
        enter: Callable[[Callable[[], Any]], Any] = call
        blocking: Callable[[Callable[[], Any]], Any] = call
        finish = wait
        if is_async_engine(job.options.database):
            from sqlalchemy.util import await_only, greenlet_spawn  # noqa: PLC0415  optional dependency

            # The same blocking code runs in a greenlet on the event loop, and suspends it for each statement.
            enter = lambda work: wait(greenlet_spawn(work))  # noqa: E731
            blocking = lambda work: await_only(asyncio.to_thread(work))  # noqa: E731
            finish = lambda work: await_only(start_task(work))  # noqa: E731  each call gets its own context
        self.progress = SqlProgress(self._database, job, enter)
        self._tables = TemporaryTables(self._database, checks_each_call=job.options.takes_lists)
        self._reads = self._database.guard.outside_reads
        self._calls = (
            ListCaller(job, finish, self._undo_list, self._needs_commit, lambda: self._reads.is_call_stale)
            if job.options.takes_lists
            else HandlerCaller(job, finish, self._needs_commit)
        )
        self.late_sends = self._calls.late_sends
        self._checks = OutputValidator(
            job.options.settings.producer,
            admin,
            now_ms=job.options.delays.now_ms,
            blocking=blocking,
            send_trial=self._send_trial,
        )
        self.clients: ClientPair | None = None  # the run's current ones
        self._attempted = CallResults([])
        self._lent: object = None  # the connection of the last calls
        self._releases = 0  # the calls of the open transaction whose savepoint may be released

    def handle(self, records: Sequence[Record], seconds: float) -> CallResults:
        """Handle records as `HandlerCaller.handle` does, and commit their rows. Raises `DatabaseOutageError`."""
        self._checks.forget_old_rules()
        deadline = monotonic() + seconds
        handled: list[Handled] = []
        start = size_bytes = 0
        while True:  # calls that commit their rows alone still share a transaction of the log
            is_alone = self._reads.needs_lone_commits and not self._options.takes_lists
            try:
                with raising_interruptions():
                    outcome = self._handle_once(
                        records[start : start + 1 if is_alone else None], deadline - monotonic()
                    )
            except DatabaseOutageError:
                if not handled:
                    raise
                return CallResults(handled)  # their rows are committed, and the next call meets the outage again
            handled += outcome.handled
            start += outcome.record_count
            if outcome.error is not None or start == len(records) or not self._reads.needs_lone_commits:
                return outcome._replace(handled=handled)
            size_bytes += sum(output_bytes(output) for _, outputs in outcome.handled for output in outputs)
            if size_bytes >= BATCH_BYTES_MAX or self._job.is_stopping or monotonic() >= deadline:
                return CallResults(handled)

    def _handle_once(self, records: Sequence[Record], seconds: float) -> CallResults:
        """Commit the first records in one transaction."""
        try:
            return self._outlast_conflicts(records, seconds)
        except RejectedError as rejected:
            cause = rejected.cause
        # The whole transaction was rolled back, so the good records must be handled again.
        _, error, failed_count = self._attempted
        count = self._attempted.record_count
        if error is None:  # the commit failed on a deferred constraint, and halving finds the record
            return self._handle_once(records[: count // 2], seconds) if count > 1 else CallResults([], cause)
        again = self._handle_once(records[:count], seconds) if count else CallResults([])
        if again.record_count < count:
            return again
        if self._options.takes_lists and not is_outage(self._options, cause):
            self._job.list_limits.halve(records[count : count + failed_count], cause)
            if failed_count > 1:
                return again
        return CallResults(again.handled, cause, failed_count)

    def commit_letter(self, record: Record, letter: list[Output]) -> None:
        """Move the position past a failed record, with its dead letter as the output."""
        try:
            with raising_interruptions():
                self.progress.run(partial(self._checks.check, letter))
        except OutputRejectedError as error:
            raise record_failed(record, error, LETTER_HINT) from error
        self.progress.save(self.progress.after([(record, letter)]))
        self._job.metrics.count_batch(self._options.delays.age_s(record), 1, [letter])

    def _outlast_conflicts(self, records: Sequence[Record], seconds: float) -> CallResults:
        """Commit the first records. Halve them after a conflict, because a shorter transaction meets fewer writers."""
        repeats = 0
        while True:
            self._attempted = CallResults([])
            try:
                outcome = self.progress.run(partial(self._commit, records[: self._records_max], seconds))
            except SharedCommitError as error:
                _logger.info("Group %s repeats a batch, because %s.", self._options.group, error)
            except DatabaseOutageError as outage:
                if not isinstance(outage.__cause__, SerializationError):
                    raise
                self._records_max = max(1, (self._attempted.record_count + self._attempted.failed_count) // 2)
                repeats += 1
                if repeats > REPEATS_MAX or self._job.is_stopping:
                    raise
                _logger.info("Group %s repeats a batch at half its size: %s", self._options.group, outage)
            else:
                self._records_max = min(2 * self._records_max, self._options.records_per_batch_max)
                if outcome.handled:
                    outputs = [each for _, each in outcome.handled]
                    age_s = self._options.delays.age_s(records[0])
                    self._job.metrics.count_batch(
                        age_s, outcome.record_count, outputs, is_refill=self._job.discards_output
                    )
                return outcome

    def _commit(self, records: Sequence[Record], seconds: float) -> CallResults:
        with self.progress.transaction(set(map(partition_of, records))) as changes:
            with self._database.lent() as connection:
                self._database.execute(_SAVEPOINT)
                self._releases = 0
                self._reads.begin()
                self._tables.begin()
                self._lent = connection
                try:
                    outcome = self._attempted = self._calls.handle(records, seconds, connection, self._keep)
                finally:
                    drop_session(connection)
                if self._reads.is_call_stale:
                    outcome = self._attempted = self._undo_stale_call(outcome)
                elif outcome.error is not None:
                    self._roll_back(outcome)
                else:
                    self._database.execute(f"RELEASE {_SAVEPOINT}")
                self._tables.end()
            if self.late_sends:
                raise self.late_sends[0]
            changes.update(self.progress.after(outcome.handled))
        return outcome

    def _send_trial(self, output: Output) -> None:
        """See `OutputValidator`. The producer is idle, because its transactions begin after the handler's calls."""
        assert self.clients is not None, "a handler runs only while there are clients"
        try:
            self.clients.commit(self._options.delays.stamped([output]), [], is_trial=True)
        except OutputRejectedError:
            raise
        except AbortedError as error:  # no rows commit, and the records are handled again after a pause
            raise DatabaseOutageError(f"the broker's check of a large record: {error}") from error

    def _needs_commit(self) -> bool:
        return self._reads.needs_lone_commits or self._tables.needs_commit()

    def _keep(self, outputs: list[Output]) -> None:
        """Complete a record. This fails if the handler has ended the transaction, or left it aborted."""
        save_session(self._lent)
        self._database.guard.check()
        self._reads.end_call()
        if self._database.is_in_statement():
            raise RuntimeError(UNFINISHED)
        if lost := self._database.take_lost_write(has_failed=False):
            raise RuntimeError(lost)
        self._checks.check(outputs)
        self._releases += 1
        self._database.execute_all(_NEXT_SAVEPOINT)

    def _undo_stale_call(self, outcome: CallResults) -> CallResults:
        try:
            self._roll_back(outcome)
        except RejectedError as error:
            raise SharedCommitError(REPEAT_REASON) from error
        return CallResults(outcome.handled)

    def _undo_list(self, outcome: CallResults) -> None:
        self._attempted = outcome
        drop_session(self._lent)
        self._roll_back(outcome)
        self._database.execute(_SAVEPOINT)

    def _can_keep(self, outcome: CallResults) -> bool:
        """Return whether some records precede a failed one, and the current savepoint separates their rows from its."""
        if outcome.failed_count > 1 and not self._releases:  # a full rollback would reconnect for each half
            return True
        if isinstance(outcome.error, self._database.error):  # a statement that failed has created no savepoint
            return bool(outcome.handled)
        return 0 < self._releases == sum(type(each) is not SkippedOutput for _, each in calls_in(outcome.handled))

    def _roll_back(self, outcome: CallResults) -> None:
        """Remove a failed call's rows. Raise `RejectedError` to roll back the whole transaction instead."""
        database, error = self._database, cast("Exception", outcome.error)
        if isinstance(error, LookupInterruptedError):
            raise error
        database.take_lost_write(has_failed=True)  # a failed record's writes are discarded anyway
        check_not_interrupted(database, error)
        limit = exceeded_limit(database, error)
        if limit == IDLE_TIMEOUT:
            slow = RuntimeError(
                f"the handler held its SQL transaction for over {IDLE_MS_MAX // 1000} s without a statement; "
                "give its calls a shorter timeout, or move them to a processor without a database"
            )
            raise RejectedError(slow) from error
        if not limit and (database.is_outage(error) or database.is_denied(error)):
            raise error
        if database.is_in_statement():
            raise RejectedError(error)
        try:
            database.execute(f"ROLLBACK TO {_SAVEPOINT}")
            database.execute(f"RELEASE {_SAVEPOINT}")
        except Exception as second:
            # The handler may have hidden a lost connection behind an error of its own.
            if not limit and not database.guard.fatal_limit and database.is_outage(second):
                raise
            raise RejectedError(error) from second
        if not self._can_keep(outcome):  # `lent` also explains an error that a forbidden commit has caused
            raise RejectedError(error)
