"""Calls the handler for the records of a refill, and decides about those that fail.

Each of these records has succeeded before, and its output is committed. So a failure cannot become a dead letter, whose
redrive would send that output again. The refill must retry the record, stop, or leave out its rows with `accept_loss`.

The reader merges the partitions by timestamp. If clocks differ, a payment may still come before the order whose row it
needs. So a record is given up only when every unfinished partition has failed since the last new rows.
"""

import logging
from collections import Counter
from itertools import takewhile
from typing import TYPE_CHECKING, Final

from exactlog.core.model.errors import DataLossError
from exactlog.eos.consumer_state import PartitionKey
from exactlog.eos.processing.batch import BATCH_DURATION_S_MAX, Handled
from exactlog.eos.processing.calls import failures
from exactlog.eos.processing.calls.foreign_retries import is_foreign
from exactlog.eos.processing.input import inbox
from exactlog.eos.processing.input.partition import PendingRecord
from exactlog.eos.processing.job import ProcessorJob
from exactlog.eos.processing.positions.starts import report_loss
from exactlog.eos.processing.records import Record, partition_of
from exactlog.eos.processing.refill.letters import DeadLetterIndex
from exactlog.eos.processing.refill.reader import RangeReader

if TYPE_CHECKING:
    from exactlog.eos.processing.sql.calls import SqlHandlerCaller


_logger = logging.getLogger("exactlog.eos")

ACCEPT_LOSS: Final = "call run(refill=True, accept_loss=True) once"


class RefillDispatcher:
    """Handles the records of one attempt."""

    def __init__(
        self, job: ProcessorJob, sql: "SqlHandlerCaller", reader: RangeReader, letters: DeadLetterIndex
    ) -> None:
        self._job = job
        self._sql = sql
        self._reader = reader
        self._assignment = reader.assignment
        self._letters = letters
        self._begun: set[PartitionKey] = set()
        self._foreign_topics: set[str] = set()
        self._failures: Counter[PartitionKey] = Counter()  # of each partition's first record, since the last new rows
        self._retry_reasons: dict[PartitionKey, str] = {}

    def pending_retry(self) -> str | None:
        """Describe a record that waits for its retry, with its error."""
        return next((self._retry_reasons[each.key] for each in self._assignment if each.retries), None)

    def handle_ready(self) -> None:
        for partition in self._assignment:
            if partition.unhandled and partition.key not in self._begun:
                self._check_letters(partition.unhandled[0].record)
        while (ready := self._reader.ready()) and not self._job.is_stopping:
            if skipped := list(takewhile(self._is_skipped, ready)):
                self._skip(skipped)
                continue
            batch = takewhile(lambda each: not self._is_skipped(each), ready)
            handled, error, _ = self._sql.handle([each.record for each in batch], BATCH_DURATION_S_MAX)
            count = inbox.finish_first(self._assignment, handled)
            if handled:
                self._failures.clear()
                self._job.waits.stall.note_progress()
            if error is not None and not self._job.is_stopping:
                self._handle_failure(ready[count], error)

    def _is_skipped(self, pending: PendingRecord) -> bool:
        """Return whether a record had failed, or is a retry of a topic that has left `topics` and so gets no rows."""
        options, record = self._job.options, pending.record
        if self._letters.has_one_for(record):
            return True
        if pending.partition.key[0] not in self._job.retry_topics:
            return False
        if not is_foreign(options, original := options.delays.original(record)):
            return False
        if original.topic() not in self._foreign_topics:
            self._foreign_topics.add(original.topic())
            _logger.warning(
                "The refill of group %s leaves out the rows of retries of %s, because that topic is not in topics=. "
                "To write them, restore the backup again, and refill with the topic.",
                *(options.group, original.topic()),
            )
        return True

    def _check_letters(self, first: Record) -> None:
        self._begun.add(partition_of(first))
        if self._letters.may_lack_one_from(first):
            report_loss(
                self._job,
                partition_of(first),
                f"letters were deleted from {', '.join(self._letters.trimmed_topics())}, so a refill cannot know which "
                f"records from offset {first.offset()} on had failed",
                f"If the deleted letters are older than the backup, {ACCEPT_LOSS}. Otherwise that would write the "
                "rows of a redriven record twice.",
                DataLossError,
            )

    def _handle_failure(self, pending: PendingRecord, error: BaseException) -> None:
        """Retry while another partition can advance, because the record may need rows that it once found there."""
        job = self._job
        record = pending.record
        partition = pending.partition.key
        self._failures[partition] += not failures.is_outage(job.options, error)
        if self._failures[partition] <= self._reader.retries or self._reader.unfinished - self._failures.keys():
            reason = f"a retry of {failures.describe(record)}: {failures.reason_of(error)}"
            self._retry_reasons[partition] = reason
            inbox.hold_for_retry(self._assignment, pending, reason)
        elif job.accepts_loss:
            _logger.error("The refill leaves out the rows of %s.", failures.describe(record), exc_info=error)
            del self._failures[partition]
            self._skip([pending])
        else:  # its output is committed, so the redrive of a letter would send that again
            hint = (
                "Apply any migrations that the restored database lacks, or fix the handler, and run the refill again. "
                f"To give up the rows of every record that fails, not only of this one, {ACCEPT_LOSS}."
            )
            raise failures.record_failed(record, error, hint) from error

    def _skip(self, records: list[PendingRecord]) -> None:
        skipped: list[Handled] = [(each.record, []) for each in records]
        self._sql.progress.save(self._sql.progress.after(skipped))
        inbox.finish_first(self._assignment, skipped)
        self._job.waits.stall.note_progress()
