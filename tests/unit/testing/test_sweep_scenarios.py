"""With three orders, the sweep's scenarios pass right workers, and each catches its planted bug."""

import sqlite3
import sys
from contextlib import closing

import pytest

from exactlog.core.codec.compression import Compression
from exactlog.core.record.batch_builder import NewRecord, build_batch
from exactlog.testing import Sweep
from exactlog.testing.sweep.cases import Case
from tests.architecture.tree import PROJECT
from tests.support.raw_client import RawClient, batch_of, produce_request

WORKER = """
import sys
from tests.support import billing_loops

def bill(order, transaction):
    transaction.send("invoices", order.value(), key=order.key())

loop = getattr(billing_loops, sys.argv[1])
loop({"bootstrap.servers": sys.argv[2]}, group="billing", handle={"orders": bill}, name="worker").run()
"""
CONCURRENT_WORKER = """
import asyncio, sys
from exactlog.eos import Processor

async def bill(order, transaction):
    await asyncio.sleep(0.05 if order.offset() == 0 else 0)
    transaction.send("invoices", order.value())

handle = bill if sys.argv[1] == "tasks" else lambda *arguments: bill(*arguments)
Processor(sys.argv[2], group="billing", topics="orders", handle=handle, name="worker", concurrency=4).run()
"""
BATCH_WORKER = """
import sys
from exactlog.eos import Processor

def bill(orders, transaction):
    for order in orders:
        transaction.send("invoices", order.value())

Processor(sys.argv[2], group="billing", topics="orders", handle_batch=bill, name="worker").run()
"""
WORKER_WITH_TWO_DATABASES = """
import sqlite3, sys
from exactlog.eos import Processor

def bill(order, transaction):
    with sqlite3.connect("other.db") as other:
        for db in (other, transaction.db):
            db.execute("CREATE TABLE IF NOT EXISTS billed (id)")
            db.execute("INSERT INTO billed VALUES (1)")

kafka = {"bootstrap.servers": sys.argv[1]}
Processor(kafka, group="billing", topics="orders", handle=bill, database="sqlite:///shop.db").run()
"""
WORKER_WITH_A_RETRY_STEP = """
import sys
from confluent_kafka import Message
from exactlog.eos import Processor

def bill(order, transaction):
    if order.value() == b"a" and isinstance(order, Message):  # only in the first call
        raise TimeoutError
    transaction.send("invoices", order.value())

Processor(sys.argv[2], group="billing", topics="orders", handle=bill, name="worker", retry_delays_s=[2]).run()
"""


@pytest.fixture
def bill(exactlog_own_broker):
    """Return a function that runs one case on a single batch of orders, and returns the invoices and the sweep."""
    broker = exactlog_own_broker
    broker.create_topic("invoices")
    with RawClient(broker.port) as raw:
        batch = build_batch([NewRecord(value) for value in (b"a", b"b", b"c")], compression=Compression.GZIP)
        raw.produce(raw.create_topic("orders", retention_ms=-1), batch)

    def run(loop, fault, worker=WORKER):
        sweep = Sweep(broker, Case(fault))
        command = [sys.executable, "-c", worker, loop, broker.bootstrap_servers]
        sweep.run(command, group="billing", topics="orders", cwd=PROJECT)
        return b"".join(invoice.value for invoice in broker.records("invoices")), sweep

    return run


@pytest.mark.parametrize("loop", ["Batching", pytest.param("AiokafkaBlock", marks=pytest.mark.slow)])
@pytest.mark.parametrize("fault", ["restart", pytest.param("stall", marks=pytest.mark.slow), "aborted_input"])
def test_right_worker_bills_once(bill, loop, fault):
    invoices, sweep = bill(loop, fault)

    assert (invoices, sweep._skip_reason()) == (b"abc", None)


@pytest.mark.sample(2)
@pytest.mark.parametrize("calls", ["tasks", "threads", "lists"])
@pytest.mark.parametrize(
    "fault", ["after_handler", "restart", pytest.param("stall", marks=pytest.mark.slow), "aborted_input"]
)
def test_processor_with_concurrent_calls_or_lists_bills_once(bill, calls, fault):
    invoices, sweep = bill(calls, fault, BATCH_WORKER if calls == "lists" else CONCURRENT_WORKER)

    assert (invoices, sweep._skip_reason()) == (b"abc", None)


def test_sweep_waits_for_a_record_in_a_retry_topic(bill):
    invoices, _ = bill("", "restart", WORKER_WITH_A_RETRY_STEP)

    assert invoices == b"bca"


def test_worker_that_ignores_its_offsets_bills_twice_after_a_restart(bill):
    invoices, _ = bill("StartsOver", "restart")

    assert invoices == b"aabc"


@pytest.mark.slow
@pytest.mark.quick
def test_worker_with_auto_commit_loses_its_orders_in_a_stall(bill):
    invoices, sweep = bill("AutoCommit", "stall")

    assert invoices == b""
    assert "auto-commit" in str(sweep._timeline)


def test_kill_after_the_handler_doubles_only_the_rows_of_another_connection(exactlog_own_broker, tmp_path):
    exactlog_own_broker.produce("orders", "a")
    sweep = Sweep(exactlog_own_broker, Case("after_handler"))
    command = [sys.executable, "-c", WORKER_WITH_TWO_DATABASES, exactlog_own_broker.bootstrap_servers]

    sweep.run(command, group="billing", topics="orders", cwd=tmp_path)

    assert sweep._skip_reason() is None
    for name, count in [("shop.db", 1), ("other.db", 2)]:
        with closing(sqlite3.connect(tmp_path / name)) as db:
            assert db.execute("SELECT count(*) FROM billed").fetchone() == (count,)


def test_worker_that_reads_aborted_input_fails(bill):
    with pytest.raises(AssertionError, match="read_committed"):
        bill("ReadsAborted", "aborted_input")


@pytest.mark.slow
def test_worker_that_waits_for_more_input_gets_it_and_skips_the_restart(bill):
    invoices, sweep = bill("FullBatches", "restart")

    assert invoices == b"abc"
    assert "never struck" in sweep._skip_reason()


def test_timeline_names_a_topic_that_a_request_has_by_id(exactlog_own_broker):
    sweep = Sweep(exactlog_own_broker, None)
    with RawClient(sweep.broker.port) as raw, sweep._trigger.armed(sweep.broker.faults):
        raw.ask(produce_request(raw.create_topic("invoices"), batch_of(b"a")), 13)

    assert "Produce 1: invoices-0" in str(sweep._timeline)
