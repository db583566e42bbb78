"""Calls the handler, and collects the output of each call.

A record's offset commits together with the output that its call has sent. A thread or a task that outlives the call
could send more, and that output would be lost in silence. So a transaction is closed when its call ends. A later use
raises an error in the sender, and also stops the run, because nothing may ever read that sender's exception.
"""

import inspect
import threading
import weakref
from asyncio import CancelledError
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from time import monotonic
from typing import TYPE_CHECKING, NamedTuple, cast

from exactlog.core.group.retry_format import Header, retry_step_of
from exactlog.core.group.share.dead_letter_format import is_redriven_for_another_group
from exactlog.core.model.awaitables import DONE
from exactlog.core.model.errors import ConfigError
from exactlog.core.model.metrics import Histogram
from exactlog.eos.processing.batch import BATCH_BYTES_MAX, Handled, ProcessorTransaction, RunOutput, SkippedOutput
from exactlog.eos.processing.calls.crash_point import crash_if_requested
from exactlog.eos.processing.calls.event_loops import RunCoroutine
from exactlog.eos.processing.calls.foreign_retries import foreign_retry_error, is_foreign
from exactlog.eos.processing.calls.handler_tasks import complete
from exactlog.eos.processing.job import ProcessorJob
from exactlog.eos.processing.records import Record, RecordList, contents_of, count_records, headers_of, restore
from exactlog.eos.runtime.output import Output
from exactlog.sql.outside_reads import is_interruption

if TYPE_CHECKING:
    from exactlog.eos.processing.calls.tracing import CallSpan, CallTracer

# ruff: noqa: SLF001  the transaction's fields are hidden from users


class CallResults(NamedTuple):
    """The first records of a list with their output, and the error of the next call with its number of records."""

    handled: list[Handled]
    error: BaseException | None = None
    failed_count: int = 1

    @property
    def record_count(self) -> int:
        return count_records([record for record, _ in self.handled])


class _Notes(NamedTuple):
    """The results of successful calls so far. `bounds` is that of `RunOutput`, and `skipped` has records' indexes."""

    outputs: list[Output]
    bounds: list[int]
    skipped: list[int]
    durations_s: list[float]

    def handled(self, records: Sequence[Record]) -> list[Handled]:
        """Return runs. A record that was skipped stands alone, because the metrics leave it out."""
        handled: list[Handled] = []
        outputs, count, start = RunOutput(self.outputs, self.bounds), len(self.bounds) - 1, 0
        for stop in (*self.skipped, count):
            if start < stop:
                record = RecordList(records[start:stop]) if stop - start > 1 else records[start]
                handled.append((record, outputs.part(start, stop)))
            if stop < count:
                handled.append((records[stop], SkippedOutput()))
            start = stop + 1
        return handled


class HandlerCaller:
    """The handler calls of one run. `needs_commit` returns whether a successful call must commit before the next one.

    Attributes:
        late_sends: the errors of transactions that were used after a successful call.
    """

    def __init__(self, job: ProcessorJob, wait: RunCoroutine, needs_commit: Callable[[], bool] | None = None) -> None:
        self.late_sends: list[ConfigError] = []
        self._job = job
        self._handler = job.options.handle
        self._wait = wait
        self._needs_commit = needs_commit
        self._metrics_lock = threading.Lock()  # concurrent calls end on several threads
        self._tracer: CallTracer | None = None
        if job.options.is_traced:
            from exactlog.eos.processing.calls import tracing  # noqa: PLC0415  optional dependency

            self._tracer = tracing.CallTracer(job)

    def handle(
        self,
        records: Sequence[Record],
        seconds: float,
        db: object = None,
        after_each: Callable[[list[Output]], None] | None = None,
    ) -> CallResults:
        """Handle at least one record, and more until one fails, the time is up or the output is large."""
        notes = _Notes([], [0], [], [])
        try:
            error = self._handle(records, seconds, db, after_each, notes)
        finally:
            self._job.running_calls.pop(id(records), None)
        self._observe(self._job.metrics.returned, notes.durations_s)
        if handled := notes.handled(records):
            crash_if_requested()
        return CallResults(handled, error)

    async def handle_async(self, record: Record) -> CallResults:
        """Handle one record in the current task. The handler must be async."""
        job = self._job
        if (shown := self._to_show(record, headers) if (headers := headers_of(record)) else record) is None:
            return CallResults([(record, SkippedOutput())])
        if headers and is_foreign(job.options, shown):
            return CallResults([], foreign_retry_error(job.options, shown))
        transaction = ProcessorTransaction(None, shown)
        outputs = transaction._outputs
        reference = weakref.ref(transaction)
        began = monotonic()
        span = None if self._tracer is None else self._tracer.begin(record, headers)
        job.running_calls[id(record)] = (record, began, None)
        contents = contents_of([record])
        try:
            result = cast("Awaitable[object]", job.options.handle(shown, transaction))
            job.running_calls[id(record)] = (record, began, result)
            del transaction  # from here on, only the user's code keeps it alive
            with self._closing(result, reference):
                await complete(result, reference, job)
            job.passes.mark_timeouts(record, outputs)
            if span is not None:
                span.add_headers(outputs)
        except (Exception, CancelledError) as error:  # noqa: BLE001  the user's code
            self._note_failure(error, began, span)
            return CallResults([], error)
        finally:
            restore(contents)
            del job.running_calls[id(record)]
            if span is not None:
                span.end()
        self._observe(job.metrics.returned, [monotonic() - began])
        crash_if_requested()
        return CallResults([(record, outputs)])

    def _note_failure(self, error: BaseException, began: float, span: "CallSpan | None") -> None:
        self._observe(self._job.metrics.raised, [monotonic() - began])
        if span is not None:
            span.note_failure(error)

    def _observe(self, histogram: Histogram, durations_s: list[float]) -> None:
        with self._metrics_lock:
            histogram.observe_all(durations_s)

    def _to_show(self, record: Record, headers: list[Header]) -> Record | None:
        """Return what the handler gets for a record with headers, or None if it is a copy for another group or pass."""
        if self._job.passes.is_replaced(record, headers):
            return None
        options, topic = self._job.options, record.topic()
        if retry_step_of(topic) is None:
            return None if is_redriven_for_another_group(headers, group_id=options.group, topic=topic) else record
        if options.delays.step_of(topic):
            return options.delays.original(record)
        return record if topic in options.topics else None  # a pattern matched it, perhaps with the original's topic

    def _handle(  # noqa: C901, PLR0912, PLR0915  a further call would slow down each record
        self,
        records: Sequence[Record],
        seconds: float,
        db: object,
        after_each: Callable[[list[Output]], None] | None,
        notes: _Notes,
    ) -> BaseException | None:
        """Return the error of the record after the noted ones, if it has failed."""
        job, handler, late_sends = self._job, self._handler, self.late_sends
        sent, bounds, skipped, durations_s = notes
        tracer, needs_commit = self._tracer, self._needs_commit
        running_calls, letters = job.running_calls, job.passes.earlier_letters
        has_timeouts = bool(job.options.delays.topics_ms)
        call_id = id(records)
        thread_id = threading.get_ident()
        now = monotonic()
        deadline = now + seconds
        size_bytes = 0
        transaction: ProcessorTransaction | None
        for record in records:
            shown = self._to_show(record, headers) if (headers := headers_of(record)) else record
            if shown is None or (letters and job.passes.has_earlier_letter(record)):
                skipped.append(len(bounds) - 1)
                bounds.append(len(sent))
                continue
            if headers and is_foreign(job.options, shown):
                return foreign_retry_error(job.options, shown)
            transaction = ProcessorTransaction(db, shown)
            outputs = transaction._outputs
            running_calls[call_id] = (record, now, thread_id)
            span = None if tracer is None else tracer.begin(record, headers)
            key, value, own_headers = record.key(), record.value(), headers and [*headers]
            try:
                result = handler(shown, transaction)
                if result is None or result is DONE or not inspect.isawaitable(result):
                    size_bytes += transaction._size_bytes
                    transaction._late_sends = late_sends
                else:
                    running_calls[call_id] = (record, now, result)
                    reference = weakref.ref(transaction)
                    transaction = None  # from here on, only the user's code keeps it alive
                    with self._closing(result, reference):
                        self._wait(complete(result, reference, job))
                    size_bytes += sum(len(output[1] or b"") for output in outputs)
                if job.discards_output:
                    outputs.clear()
                if has_timeouts:
                    job.passes.mark_timeouts(record, outputs)
                if span is not None:
                    span.add_headers(outputs)  # before a database checks and stores the output
                if after_each is not None:
                    del running_calls[call_id]  # a wait for the broker or the database is an outage
                    after_each(outputs)
            except BaseException as error:  # the user's code
                if not (isinstance(error, Exception | CancelledError) or is_interruption(error)):
                    raise
                if transaction is not None:
                    transaction._late_sends = []  # nothing is lost, because this call's output is discarded
                self._note_failure(error, now, span)
                return error
            finally:
                if record.value() is not value or record.key() is not key or record.headers() != own_headers:
                    restore([(record, key, value, own_headers)])
                if span is not None:
                    span.end()
            sent += outputs
            bounds.append(len(sent))
            began, now = now, monotonic()
            durations_s.append(now - began)
            if size_bytes >= BATCH_BYTES_MAX or job.is_stopping or now >= deadline:
                break
            if needs_commit is not None and record is not records[-1] and needs_commit():
                break
        return None

    @contextmanager
    def _closing(self, result: object, reference: Callable[[], ProcessorTransaction | None]) -> Iterator[None]:
        """Close the transaction after a block that awaits the handler's result."""
        late_sends: list[ConfigError] = []
        try:
            yield
            late_sends = self.late_sends
        finally:
            if inspect.iscoroutine(result) and inspect.getcoroutinestate(result) == inspect.CORO_CREATED:
                result.close()
            if (transaction := reference()) is not None:
                transaction._late_sends = late_sends
