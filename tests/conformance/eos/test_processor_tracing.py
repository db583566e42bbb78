"""`Processor(tracing=True)`. `test_monitoring_guide.py` runs it under OpenTelemetry's agent."""

import asyncio
import subprocess
import sys

import pytest
from opentelemetry import baggage, propagate, trace
from opentelemetry.sdk.resources import Resource
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

from exactlog.eos import FatalError
from exactlog.eos.processing.group import clients
from exactlog.extras import install_hint
from tests.conformance.eos import processors, test_refill
from tests.conformance.eos.processors import copy, fail_at_two, invoices, of_kind, processor, reset_group
from tests.conformance.eos.test_refill import redrive
from tests.http.support import with_client

broker = processors.broker
books = test_refill.books

TRACE_ID = 0x4BF92F3577B34DA6A3CE929D0E0E4736
PARENT_ID = 0x00F067AA0BA902B7
PARENT = f"00-{TRACE_ID:032x}-{PARENT_ID:016x}-01"


@pytest.fixture
def spans(monkeypatch):
    """Install a tracer provider, and return a function that lists its finished spans."""
    exporter = InMemorySpanExporter()
    provider = TracerProvider(resource=Resource({}), shutdown_on_exit=False)
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    monkeypatch.setattr(trace, "get_tracer_provider", lambda: provider)
    return exporter.get_finished_spans


def order_alone(broker, value, **headers):
    """Add an order, and move the group past the five that have no trace."""
    reset_group(broker, 5)
    broker.produce("orders", value, headers=headers)


def parents(broker, topic="invoices"):
    """Return the `traceparent` headers of each record."""
    return [[value.decode() for name, value in each.headers if name == "traceparent"] for each in broker.records(topic)]


def ids_in(header):
    _, trace_id, span_id, _ = header.split("-")
    return int(trace_id, 16), int(span_id, 16)


def ids_of(span):
    context = span.get_span_context()
    return context.trace_id, context.span_id


@pytest.mark.sample(4)
@pytest.mark.parametrize("is_guest", [False, True], ids=["run", "run_async"])
@pytest.mark.parametrize("kind", processors.KINDS)
def test_each_call_runs_in_a_span_of_its_records_trace_and_passes_it_on(broker, spans, tmp_path, kind, is_guest):
    current = []

    def bill(order, transaction):
        current.append(ids_of(trace.get_current_span()))
        fail_at_two(order, transaction)

    for value in ("5", "2"):
        broker.produce("orders", value, headers={"traceparent": PARENT})
    broker.faults.fail("TxnOffsetCommit", "ILLEGAL_GENERATION", times=1)
    options = of_kind(kind, bill, tmp_path)
    billing = processor(broker, retries=1, dead_letter_topic="failed", tracing=True, **options)

    asyncio.run(billing.run_async(follow=False)) if is_guest else billing.run(follow=False)

    assert sorted(current) == sorted(map(ids_of, spans()))
    by_offset = sorted(spans(), key=lambda span: span.attributes["messaging.kafka.offset"])
    assert [span.parent and span.parent.span_id for span in by_offset] == [None] * 6 + [PARENT_ID] * 3
    assert [ids_in(header) for [header] in parents(broker)] == [ids_of(each) for each in by_offset if each.status.is_ok]
    assert not trace.get_current_span().get_span_context().is_valid


def test_span_describes_its_record_and_its_error(broker, spans):
    order_alone(broker, "2", traceparent=PARENT)

    processor(broker, fail_at_two, retries=0, dead_letter_topic="failed", tracing=True).run(follow=False)

    [span] = spans()
    assert (span.name, span.kind, span.status.is_ok) == ("process orders", trace.SpanKind.CONSUMER, False)
    assert span.attributes == {
        "messaging.system": "kafka",
        "messaging.operation.name": "process",
        "messaging.operation.type": "process",
        "messaging.consumer.group.name": "billing",
        "messaging.destination.name": "orders",
        "messaging.destination.partition.id": "0",
        "messaging.kafka.offset": 5,
        "error.type": "ValueError",
    }
    assert [event.attributes["exception.message"] for event in span.events] == ["no price"]


def test_dead_letter_and_its_redrive_stay_in_the_trace(broker, spans):
    order_alone(broker, "2", traceparent=PARENT)
    processor(broker, fail_at_two, retries=0, dead_letter_topic="failed", tracing=True).run(follow=False)
    with_client(broker.bootstrap_servers, redrive)

    processor(broker, tracing=True).run(follow=False)

    assert parents(broker, "failed") == [[PARENT]]
    assert [span.context.trace_id for span in spans()] == [TRACE_ID] * 2
    assert [ids_in(header) for [header] in parents(broker)] == [ids_of(spans()[1])]


def test_retry_and_timeout_stay_in_the_trace(broker, spans):
    order_alone(broker, "2", traceparent=PARENT)
    broker.create_topic("timeouts")
    options = {"topics": ["orders", "timeouts"], "delays_s": {"timeouts": 600}, "retry_delays_s": [600]}

    def set_timeout(record, transaction):
        transaction.send("timeouts" if record.topic() == "orders" else "invoices", record.value())

    for handle in (fail_at_two, set_timeout, set_timeout):
        processor(broker, handle, tracing=True, clock=broker.clock, **options).run(follow=False)
        broker.clock.advance_ms(700_000)

    assert [span.name.split()[1] for span in spans()] == ["orders", "billing.exactlog-retry-1", "timeouts"]
    assert [span.parent.span_id for span in spans()] == [PARENT_ID, PARENT_ID, spans()[1].context.span_id]
    assert [span.context.trace_id for span in spans()] == [TRACE_ID] * 3


def test_output_that_a_database_has_stored_keeps_its_trace(broker, spans, books):
    first, second = (processor(broker, books.bill, database=books.url, tracing=True) for _ in range(2))
    with broker.faults.fail("Produce", "TOPIC_AUTHORIZATION_FAILED"), pytest.raises(FatalError):
        first.run(follow=False)

    second.run(follow=False)

    assert [ids_in(header) for [header] in parents(broker)] == list(map(ids_of, spans()))


def test_refill_has_spans_of_its_own_name(broker, spans, books):
    books.lose_five_orders(broker)

    processor(broker, books.bill, database=books.url, tracing=True).run(follow=False, refill=True)

    assert [span.name for span in spans()] == ["refill orders"] * 5


def test_span_around_the_run_is_no_parent(broker, spans):
    with trace.get_tracer("test").start_as_current_span("startup"):
        processor(broker, tracing=True).run(follow=False)

    assert len({span.context.trace_id for span in spans()}) == 6


def test_state_and_baggage_are_passed_on_beside_the_handlers_headers(broker, spans):
    def bill(_, transaction):
        transaction.send("invoices", baggage.get_baggage("tenant"), headers={"by": "ada"})

    order_alone(broker, "5", traceparent=PARENT, tracestate="shop=1", baggage="tenant=north")

    processor(broker, bill, tracing=True).run(follow=False)

    [invoice] = broker.records("invoices")
    others = [header for header in invoice.headers if header[0] != "traceparent"]
    assert (invoice.value, others) == (
        b"north",
        [("by", b"ada"), ("tracestate", b"shop=1"), ("baggage", b"tenant=north")],
    )


def test_handlers_own_header_wins(broker, spans):
    own = f"00-{1:032x}-{2:016x}-01"
    order_alone(broker, "5", traceparent=PARENT, tracestate="shop=1")

    processor(broker, lambda _, txn: txn.send("invoices", headers={"traceparent": own}), tracing=True).run(follow=False)

    assert [list(each.headers) for each in broker.records("invoices")] == [[("traceparent", own.encode())]]


def test_first_of_two_parents_wins(broker, spans):
    reset_group(broker, 5)
    broker.produce("orders", "5", headers=[("traceparent", PARENT), ("traceparent", f"00-{1:032x}-{2:016x}-01")])

    processor(broker, tracing=True).run(follow=False)

    assert [span.context.trace_id for span in spans()] == [TRACE_ID]


def test_malformed_header_starts_a_new_trace(broker, spans):
    malformed = [b"\xff\xfe", b"", None, b"00-1-2-01", f"00-{0:032x}-{0:016x}-01".encode()]
    reset_group(broker, 5)
    for value in malformed:
        broker.produce("orders", "5", headers=dict.fromkeys(["traceparent", "tracestate", "baggage"], value))

    processor(broker, retries=0, tracing=True).run(follow=False)

    assert [span.parent for span in spans()] == [None] * len(malformed)
    assert [ids_in(header) for [header] in parents(broker)] == list(map(ids_of, spans()))


def test_propagator_that_raises_fails_no_record(broker, spans, monkeypatch, caplog):
    class Strict(TraceContextTextMapPropagator):
        def extract(self, carrier, *_, **__):
            int(carrier["traceparent"], 16)

    monkeypatch.setattr(propagate, "get_global_textmap", Strict)
    order_alone(broker, "5", traceparent="not a number")

    processor(broker, retries=0, tracing=True).run(follow=False)

    assert [ids_in(header) for [header] in parents(broker)] == list(map(ids_of, spans())) != []
    assert "offset 5 of orders-0" in caplog.text


def test_run_and_refill_do_not_use_the_clients_that_an_agent_has_replaced(broker, spans, books, monkeypatch):
    books.lose_five_orders(broker)
    broker.produce("orders", "10")
    monkeypatch.setattr("exactlog.eos.runtime.producer.Producer", None)
    monkeypatch.setattr(clients, "Consumer", None)

    processor(broker, books.bill, database=books.url, tracing=True).run(follow=False, refill=True)

    assert invoices(broker)[-1] == b"10"


def test_without_a_tracer_provider_output_gets_no_new_trace(broker):
    processor(broker, tracing=True).run(follow=False)

    assert [list(each.headers) for each in broker.records("invoices")] == [[]] * 5


def test_without_the_argument_there_is_no_span_and_no_header(broker, spans):
    order_alone(broker, "5", traceparent=PARENT)

    processor(broker, copy).run(follow=False)

    assert (spans(), [list(each.headers) for each in broker.records("invoices")]) == ((), [[]])


WITHOUT_THE_EXTRA = """
import sys
sys.modules.update(opentelemetry=None, prometheus_client=None)
from exactlog.eos import Processor

options = {"group": "billing", "topics": ["orders"], "handle": lambda order, _: print(order.value().decode())}
Processor(sys.argv[1], **options).run(follow=False)
Processor(sys.argv[1], **options, tracing=True)
"""


@pytest.mark.slow
def test_only_tracing_needs_the_extra(broker):
    command = [sys.executable, "-c", WITHOUT_THE_EXTRA, broker.bootstrap_servers]

    done = subprocess.run(command, capture_output=True, text=True, check=False)

    assert done.stdout.split() == list("01234")
    assert done.stderr.endswith(f"hint: {install_hint('monitoring')}\n")
