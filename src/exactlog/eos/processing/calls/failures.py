"""Describes a record's failure: in the log, in an error, in a retry topic or in a dead letter."""

from typing import Final

from exactlog.client.handler_errors import Reaction, WorkerKind, reaction_to
from exactlog.core.group.pass_format import Source, pass_header
from exactlog.core.group.retry_format import RetrySource, encode_retry_headers, steps_header
from exactlog.core.group.share.dead_letter_format import processor_letter_headers
from exactlog.eos.errors import RecordFailedError
from exactlog.eos.processing.batch import DeadLetterOutput, RetryOutput
from exactlog.eos.processing.calls.foreign_retries import ForeignRetryError
from exactlog.eos.processing.calls.handlers import InvalidValueError
from exactlog.eos.processing.options import ProcessorOptions
from exactlog.eos.processing.records import Record, RecordList
from exactlog.eos.runtime.interruptions import OutputRejectedError
from exactlog.eos.runtime.output import ANY_PARTITION, CURRENT_TIME

_REASON_CHARACTERS_MAX: Final = 1_000
FINAL_ERRORS: Final = (ForeignRetryError, InvalidValueError)
"""Each further call would fail in the same way."""
LETTER_HINT: Final = "Make that topic accept it."


def next_step(options: ProcessorOptions, record: Record, error: BaseException) -> str | None:
    """Return the retry topic in which a failed record waits, or None if it gets no further call."""
    return None if isinstance(error, FINAL_ERRORS) else options.delays.next_retry_topic(record)


def failure_output(
    options: ProcessorOptions, sources: list[Source], record: Record, error: BaseException
) -> DeadLetterOutput:
    """Return a failed record's copy for its next step, or its letter.

    If it has neither, raise `RecordFailedError` or the `ForeignRetryError`.
    """
    original = options.delays.original(record)
    if (topic := next_step(options, record, error)) is not None:
        source = RetrySource(original.topic(), original.partition(), original.offset(), *original.timestamp())
        headers = encode_retry_headers(original.headers() or (), source, reason_of(error))
        headers += [steps_header(options.delays.steps_of(record)), pass_header(options.group, sources)]
        return RetryOutput([(topic, record.value(), record.key(), ANY_PARTITION, CURRENT_TIME, [*headers])])
    if options.dead_letter_topic is None:
        if isinstance(error, ForeignRetryError):
            raise error
        raise record_failed(record, error, "Fix the handler, or pass dead_letter_topic= to continue.") from error
    headers = processor_letter_headers(
        original.headers() or (),
        group_id=options.group,
        topic=original.topic(),
        partition=original.partition(),
        offset=original.offset(),
        sources=sources,
        message=f"{error}. {error.hint}" if isinstance(error, ForeignRetryError) else reason_of(error),
    )
    return DeadLetterOutput(
        [(options.dead_letter_topic, record.value(), record.key(), ANY_PARTITION, CURRENT_TIME, [*headers])]
    )


def is_outage(options: ProcessorOptions, error: BaseException) -> bool:
    """Return whether a failed call is repeated without a limit. `wait_on` never covers a bad value or output."""
    worker = WorkerKind.PROCESSOR_WITH_RETRY_STEPS if options.delays.steps_ms else WorkerKind.PROCESSOR
    is_records_fault = isinstance(error, OutputRejectedError | InvalidValueError)
    return reaction_to(error, worker, options.wait_on) is Reaction.WAIT and not is_records_fault


def describe(record: Record) -> str:
    if isinstance(record, RecordList):
        first = record.records[0].offset()
        return f"the records at offsets {first} to {record.offset()} of {record.topic()}-{record.partition()}"
    return f"the record at offset {record.offset()} of {record.topic()}-{record.partition()}"


def reason_of(error: BaseException) -> str:
    if isinstance(error, BaseExceptionGroup):  # a TaskGroup's own message names no cause
        return "; ".join(map(reason_of, error.exceptions))[:_REASON_CHARACTERS_MAX]
    return f"{type(error).__name__}: {error}"[:_REASON_CHARACTERS_MAX]


def record_failed(record: Record, error: BaseException, hint: str) -> RecordFailedError:
    message = f"cannot process {describe(record)}: {reason_of(error)}"
    return RecordFailedError(
        message, topic=record.topic(), partition=record.partition(), offset=record.offset(), hint=hint
    )
