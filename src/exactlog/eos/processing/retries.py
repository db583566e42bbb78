"""Decides whether a failed record is tried again, and turns it into a dead letter if it is not."""

import logging

from exactlog.eos.processing import failures
from exactlog.eos.processing.assignment import Assignment
from exactlog.eos.processing.batch import Output
from exactlog.eos.processing.interruptions import OutputRejectedError
from exactlog.eos.processing.partition import PendingRecord
from exactlog.eos.processing.run_state import RunState
from exactlog.eos.processing.settings import ProcessorJob

_logger = logging.getLogger("exactlog.eos")


def retry_later(job: ProcessorJob, assignment: Assignment, pending: PendingRecord, error: BaseException) -> bool:
    """Count a failure and schedule the next call. Return False instead if the record has used all of its retries."""
    if job.is_stopping:
        return True  # the shutdown may have caused the failure, so the next run gets the record
    described = failures.describe(pending.record)
    is_outage = failures.is_awaited(job, error) and not isinstance(error, OutputRejectedError)
    if not is_outage:
        retry = pending.partition.retry_of(pending)
        retry.failures += 1
        if retry.failures > job.retries:
            return False
        _logger.warning("The handler failed on %s, and is called again: %r", described, error)
    assignment.schedule_retry(pending, f"a retry of {described}: {failures.reason_of(error)}", is_logged=is_outage)
    return True


def give_up(run: RunState, record: object, error: BaseException) -> list[Output]:
    """Return the dead letter that replaces a record's output. Raises `RecordFailedError` if it cannot have one."""
    letter = failures.dead_letter(run.job, record, error)
    if run.sql is not None:
        run.sql.commit_letter(record, letter)
    _logger.error("The processor sends %s to %s.", failures.describe(record), run.job.dead_letter_topic, exc_info=error)
    return letter
