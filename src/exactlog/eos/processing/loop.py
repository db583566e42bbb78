"""The loop of a processor: poll, call the handler, and commit.

The handler runs before the transaction begins, and its output is buffered. A slow handler therefore cannot time a
transaction out, and a failed one has written nothing. With a database, a record enters the batch once its rows are
committed there.

The consumer never seeks. Instead, the batch and then the inbox hold every record between the group's offsets and the
consumer's positions, in the order of each partition. A record leaves them in one of three ways:

1. Its transaction commits. After an abort it stays, and its output is sent again.
2. Its partition is revoked. The next owner starts at the group's offset.
3. Both clients are replaced, which follows every error with an unknown outcome. The new producer ends the transaction,
   and the new consumer then starts at the group's offsets.
"""

import logging
from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from math import inf
from time import monotonic
from typing import TYPE_CHECKING, Any, Final

from confluent_kafka import OFFSET_END, TopicPartition

from exactlog.core.model.errors import ConfigError
from exactlog.eos.blocks import retry_pause_s
from exactlog.eos.consumer_state import PartitionKey
from exactlog.eos.errors import RecordFailedError
from exactlog.eos.processing import failures
from exactlog.eos.processing.backlog import Backlog
from exactlog.eos.processing.batch import Handled, Output, partition_of
from exactlog.eos.processing.calls import Calls
from exactlog.eos.processing.clients import (
    AbortedError,
    Clients,
    DatabaseOutageError,
    OutputRejectedError,
    restart,
)
from exactlog.eos.processing.inbox import Inbox
from exactlog.eos.processing.positions import Positions
from exactlog.eos.processing.settings import Job

if TYPE_CHECKING:
    from exactlog.eos.processing.sql_calls import SqlCalls

# ruff: noqa: ANN401  a Message's accessors are typed as optional

_logger = logging.getLogger("exactlog.eos")

BATCH_DURATION_S_MAX: Final = 0.1
POLL_OVERRUNS_MAX: Final = 3
_DATABASE_PAUSE_S: Final = 1.0
_START_PAUSE_S_MAX: Final = 20.0
_JOIN_S_MAX: Final = 5.0
"""With the consumer protocol, librdkafka does not report a first assignment that is empty."""


@dataclass
class RunState:
    """The parts of a run that outlast its clients. The two counters start again at each commit of a record."""

    job: Job
    positions: Positions
    calls: "Calls | SqlCalls"
    sql: "SqlCalls | None" = None
    backlog: Backlog | None = None
    failures: int = 0
    poll_overruns: int = 0

    def back_off(self) -> None:
        self.failures += 1
        self.job.pause(retry_pause_s(self.failures))


class Loop:
    """Processes records with one pair of clients. It raises `KafkaException` to have them replaced."""

    def __init__(self, state: RunState, clients: Clients) -> None:
        self._state = state
        self._job = state.job
        self._positions = state.positions
        self._sql = state.sql
        self._clients = clients
        self._inbox = Inbox(state.job, clients.consumer)
        self._batch: list[Handled] = []
        self._is_polling = True  # False while the clients are closed, which can still run their callbacks
        self._joined_at = inf if clients.is_classic else monotonic() + _JOIN_S_MAX
        self._was_idle = False
        self._start_retry_at = 0.0
        self._unstarted: set[PartitionKey] = set()  # assigned while their broker or the database was unavailable
        self._out_of_range: set[PartitionKey] = set()
        self._records_per_transaction = state.job.batch_records_max
        self._rejections = 0
        self._database_retry_at = 0.0

    def run(self) -> None:
        self._clients.consumer.subscribe(
            list(self._job.topics), on_assign=self._assign, on_revoke=self._discard, on_lost=self._discard
        )
        try:
            while not self._job.is_stopping and not self._step():
                pass
            if self._sql is not None and not self._job.waits.oldest():
                with self._outlasting_database():
                    self._sql.progress.clean(is_forced=True)
        finally:
            self._is_polling = False

    def _step(self) -> bool:
        """Process one batch, and return whether the backlog of a run with `follow=False` is committed."""
        self._clients.serve_callbacks()
        is_drained = self._inbox.poll(self._handle_event)
        self._check_logs()
        try:
            self._fill_batch()
        except RecordFailedError:
            if self._commit_batch():
                raise
            raise restart("a transaction was aborted") from None
        if not self._commit_batch():
            self._state.back_off()
            return False
        self._catch_up()
        self._job.waits.log_recovery()
        backlog = self._state.backlog
        return (
            backlog is not None
            and monotonic() >= self._joined_at
            and not (self._unstarted or self._positions.unsaved)
            and backlog.is_consumed(self._clients.consumer, is_idle=is_drained and not self._inbox.ready)
        )

    # --- assignments and events ---------------------------------------------------------------------------------------

    def _assign(self, _consumer: object, assigned: Sequence[TopicPartition]) -> None:
        """Give each partition an explicit offset, so that librdkafka never chooses one."""
        if not self._is_polling:
            return
        self._clients.note_membership()
        if self._clients.is_eager:  # it replaces the previous assignment, which librdkafka has not always revoked
            self._discard(_consumer, self._clients.consumer.assignment())
        partitions = [(each.topic, each.partition) for each in assigned]
        began = monotonic()
        offsets = self._start(partitions)
        self._delay_start(began)
        self._clients.assign([TopicPartition(*each, offsets.get(each, OFFSET_END)) for each in partitions])
        self._joined_at = 0.0
        for partition in partitions:
            if partition not in offsets:
                self._unstarted.add(partition)
                self._inbox.block(partition)
            elif self._sql is not None and (unsent := self._sql.progress.unsent(partition)):
                self._batch += unsent
                self._positions.unsaved.pop(partition, None)  # the start must not commit before this output

    def _start(self, partitions: Collection[PartitionKey]) -> dict[PartitionKey, int]:
        offsets = {}
        if partitions:
            with self._outlasting_database():
                offsets = self._positions.start(self._clients.consumer, partitions)
        return offsets

    def _discard(self, _consumer: object, partitions: Sequence[TopicPartition]) -> None:
        if not self._is_polling:
            return
        revoked = {(each.topic, each.partition) for each in partitions}
        self._batch = [each for each in self._batch if partition_of(each[0]) not in revoked]
        self._inbox.discard(revoked)
        self._positions.discard(revoked)
        self._unstarted -= revoked
        if not self._unstarted:
            self._job.waits.end("start")
        self._out_of_range -= revoked
        self._rejections = 0

    def _handle_event(self, event: Any) -> None:
        error = event.error()
        if error.name() == "_PARTITION_EOF":
            self._inbox.ends[partition_of(event)] = event.offset()
        elif error.name() in {"_AUTO_OFFSET_RESET", "_LOG_TRUNCATION"}:
            self._out_of_range.add(partition_of(event))
        elif error.name() == "_MAX_POLL_EXCEEDED":
            self._state.poll_overruns += 1
            if self._state.poll_overruns >= POLL_OVERRUNS_MAX:
                raise ConfigError(
                    f"the handler keeps taking too long for one record: {error.str()}",
                    hint="Raise max.poll.interval.ms above the time of the slowest record.",
                )
        else:
            self._clients.check_consumer_error(error)

    def _check_logs(self) -> None:
        ready = self._inbox.ready
        if self._positions.is_check_due(is_idle=not ready, ends=self._inbox.ends):
            self._positions.check_all()
        elif ready and self._was_idle:  # librdkafka keeps its offset in a topic that was recreated meanwhile
            self._positions.check(set(map(partition_of, ready)))
        self._was_idle = not ready
        if self._unstarted and (began := monotonic()) >= self._start_retry_at:
            if self._start(self._unstarted):
                raise restart("a partition or the database is available again")
            self._delay_start(began)

    def _delay_start(self, began: float) -> None:
        """Leave most of the time to the other partitions, because a failing attempt can take seconds."""
        self._start_retry_at = monotonic() + min(_DATABASE_PAUSE_S + 4 * (monotonic() - began), _START_PAUSE_S_MAX)

    def _catch_up(self) -> None:
        """Act on the events of the partitions whose earlier records are now all committed."""
        inbox = self._inbox
        if inbox.drained(self._out_of_range):
            self._positions.check_all()
            raise restart("an offset is out of range")  # the next assignment decides whether records were lost
        if monotonic() >= self._database_retry_at:
            with self._outlasting_database():
                ends = {each: inbox.ends[each] for each in inbox.drained(inbox.ends)}
                for partition in self._positions.reach_ends(ends):
                    del inbox.ends[partition]
                if self._sql is not None:
                    self._sql.progress.clean(is_forced=False)

    @contextmanager
    def _outlasting_database(self) -> Iterator[None]:
        """Skip the rest of a block that meets a database outage. A later step repeats it."""
        try:
            yield
        except DatabaseOutageError as outage:
            self._database_retry_at = monotonic() + _DATABASE_PAUSE_S
            self._job.waits.begin("database", str(outage))
        else:
            if not self._unstarted:
                self._job.waits.end("database")

    # --- handling -----------------------------------------------------------------------------------------------------

    def _fill_batch(self) -> None:
        """Handle ready records until the batch is full or old."""
        ready = self._inbox.ready
        # After an abort, one record makes room for the poll that serves a rebalance.
        deadline = 0.0 if self._batch else monotonic() + BATCH_DURATION_S_MAX
        try:
            while ready and not self._job.is_stopping:
                self._positions.check_database_after_outage()
                records = ready[: max(self._job.batch_records_max - len(self._batch), 1)]
                handled, error = self._state.calls.handle(records, deadline - monotonic())
                self._add(handled)
                if error is not None:
                    self._handle_failure(ready[0], error)
                if error is None or monotonic() >= deadline:
                    return
        except DatabaseOutageError as outage:
            for partition in set(map(partition_of, ready)):
                self._inbox.delay(partition, str(outage))

    def _add(self, handled: list[Handled]) -> None:
        self._batch += handled
        self._inbox.remove(handled)

    def _handle_failure(self, record: Any, error: BaseException) -> None:
        if self._job.is_stopping:
            return  # the shutdown may have caused the failure, so the next run gets the record
        partition = partition_of(record)
        reason = f"a retry of {failures.describe(record)}: {failures.reason_of(error)}"
        if failures.is_awaited(self._job, error) and not isinstance(error, OutputRejectedError):
            self._inbox.delay(partition, reason)
            return
        retry = self._inbox.retry_of(partition)
        retry.failures += 1
        if retry.failures <= self._job.retries:
            _logger.warning("The handler failed on %s, and is called again: %r", failures.describe(record), error)
            self._inbox.delay(partition, reason, is_logged=False)
        else:
            self._add([(record, self._dead_letter(record, error))])

    def _dead_letter(self, record: Any, error: BaseException) -> list[Output]:
        letter = failures.dead_letter(self._job, record, error)
        if self._sql is not None:
            self._sql.commit_letter(record, letter)
        topic = self._job.dead_letter_topic
        _logger.error("The processor sends %s to %s.", failures.describe(record), topic, exc_info=error)
        return letter

    # --- committing ---------------------------------------------------------------------------------------------------

    def _commit_batch(self) -> bool:
        """Commit the batch, and return False if an aborted part of it remains.

        An abort halves the transactions, which finds the one record whose output is rejected.
        """
        if late_sends := self._state.calls.late_sends:
            raise late_sends[0]  # the handler loses output, and its own thread may have swallowed the error
        while self._batch or (self._positions.unsaved and (self._positions.is_save_due() or self._job.is_stopping)):
            part = self._batch[: self._records_per_transaction]
            positions = self._positions.after(part)
            try:
                self._clients.commit(part, self._positions.as_offsets(positions))
            except AbortedError as error:
                _logger.warning("A transaction of group %s was aborted, and is retried: %s", self._job.group, error)
                self._records_per_transaction = max(len(part) // 2, 1)
                if not isinstance(error, OutputRejectedError):
                    self._job.waits.begin("commit", f"the retry of an aborted transaction: {error}", is_logged=False)
                    return False
                if len(part) == 1:
                    self._count_rejection(error)
            else:
                self._positions.note_committed(positions)
                del self._batch[: len(part)]
                self._records_per_transaction = min(2 * self._records_per_transaction, self._job.batch_records_max)
                if part:
                    self._state.failures = self._state.poll_overruns = self._rejections = 0
        self._job.waits.end("commit")
        return True

    def _count_rejection(self, error: OutputRejectedError) -> None:
        """Replace the first record's output once it has used its retries."""
        self._rejections += 1
        if self._rejections <= max(self._job.retries, 1):
            return
        self._rejections = 0
        record, outputs = self._batch[0]
        if self._sql is None:
            if isinstance(outputs, failures.DeadLetterOutput):
                raise failures.record_failed(record, error, failures.LETTER_HINT) from error
            self._batch[0] = (record, self._dead_letter(record, error))
        elif self._job.accepts_loss:
            _logger.error("The processor drops the output of %s: %s", failures.describe(record), error)
            self._batch[0] = (record, [])
        else:  # a redrive of a dead letter would write the rows again
            hint = (
                "Its rows are committed, and its output is stored. Make the topic accept the output and run again, or "
                "run once with accept_loss=True to drop it."
            )
            raise failures.record_failed(record, error, hint) from error
