"""Continues a record's OpenTelemetry trace in the handler, and passes it on in the output's headers.

A span is one call of the handler, and says nothing about the commit. A dead letter keeps the headers of its record, so
it stays in the trace without any code here, and so does its redrive.
"""

import logging
from typing import Final

from opentelemetry import context, propagate, trace

from exactlog import __version__
from exactlog.core.group.retry_format import Header
from exactlog.eos.processing.calls.failures import describe
from exactlog.eos.processing.job import ProcessorJob
from exactlog.eos.processing.records import Record, RecordList, headers_of
from exactlog.eos.runtime.output import Output

_logger = logging.getLogger("exactlog.eos")

_PARENT: Final = "traceparent"
_STATE: Final = "tracestate"


class CallTracer:
    """Creates the spans of one run."""

    def __init__(self, job: ProcessorJob) -> None:
        self._job = job
        self._tracer = trace.get_tracer("exactlog", __version__)

    def begin(self, record: Record, headers: list[Header] | None) -> CallSpan:
        operation = "refill" if self._job.discards_output else "process"
        attributes: dict[str, str | int] = {
            "messaging.system": "kafka",
            "messaging.operation.name": operation,
            "messaging.operation.type": "process",
            "messaging.consumer.group.name": self._job.options.group,
            "messaging.destination.name": record.topic(),
            "messaging.destination.partition.id": str(record.partition()),
            "messaging.kafka.offset": record.offset(),
        }
        links = []
        if isinstance(record, RecordList):  # it has no headers, so no record's baggage reaches the output of another
            attributes["messaging.batch.message_count"] = len(record.records)
            contexts = (_context_of(each, found) for each in record.records if (found := headers_of(each)))
            senders = (trace.get_current_span(each).get_span_context() for each in contexts)
            links = [trace.Link(each) for each in senders if each.is_valid]
        parent = _context_of(record, headers)
        name = f"{operation} {record.topic()}"
        span = self._tracer.start_span(name, parent, trace.SpanKind.CONSUMER, attributes, links)
        return CallSpan(span, parent)


def _context_of(record: Record, headers: list[Header] | None) -> context.Context:
    """Return a record's context. It starts empty, or a span around `run` would join all records into one trace."""
    # The first header of a name wins, because an agent's producer appends its own to the one that the sender chose.
    carrier = {name: value.decode(errors="replace") for name, value in reversed(headers or ()) if value is not None}
    try:
        return propagate.extract(carrier, context.Context())
    except Exception as error:  # noqa: BLE001  the application chooses the propagators
        _logger.warning(
            "The processor starts a new trace for %s, whose headers are malformed: %r", describe(record), error
        )
        return context.Context()


class CallSpan:
    """The span of one call. It is the current span of its thread or task until `end`."""

    def __init__(self, span: trace.Span, parent: context.Context) -> None:
        self._span = span
        self._context = trace.set_span_in_context(span, parent)
        self._token = context.attach(self._context)

    def add_headers(self, outputs: list[Output]) -> None:
        """Add the trace's headers to each output, except those that the handler has set."""
        if not outputs:
            return
        added: dict[str, str] = {}
        propagate.inject(added, self._context)
        for index, (topic, value, key, partition, timestamp_ms, given) in enumerate(outputs):
            names = [header[0] for header in given or ()]
            if _PARENT in names:  # the state describes its parent, which is not this span
                names.append(_STATE)
            headers = [*(given or ()), *(header for header in added.items() if header[0] not in names)]
            outputs[index] = (topic, value, key, partition, timestamp_ms, headers or None)

    def note_failure(self, error: BaseException) -> None:
        self._span.record_exception(error)
        self._span.set_attribute("error.type", type(error).__qualname__)
        self._span.set_status(trace.StatusCode.ERROR)

    def end(self) -> None:
        context.detach(self._token)
        self._span.end()
