"""`Processor(concurrency=N)`. Each test decides when a call ends, so none depends on the speed of the machine."""

import asyncio
import signal
import threading
import time
from collections import Counter, defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextvars import ContextVar

import pytest
from confluent_kafka import Producer

from exactlog.core.group.share.dead_letter_format import redrive_header
from exactlog.eos import RecordFailedError, transaction_sync
from exactlog.eos.processing import concurrent_dispatch
from exactlog.errors import ConfigError
from exactlog.testing import Broker
from tests.conformance.eos.processors import copy, group_offsets, invoices, processor
from tests.support.waiting import TIMEOUT_S, async_wait_until, wait_until

PROTOCOLS = {
    "eager": {"heartbeat.interval.ms": 100},
    "cooperative": {"heartbeat.interval.ms": 100, "partition.assignment.strategy": "cooperative-sticky"},
    "consumer": {"group.protocol": "consumer"},
}
both_kinds = pytest.mark.parametrize("kind", ["plain", "async"])


class Shop:
    """Runs processors whose calls a test can hold or fail. The order `a1` has the key `a`, and `-1` has no key."""

    def __init__(self, broker, threads, kind):
        self.broker = broker
        self.held = set()
        self.errors = defaultdict(list)
        self.started = []
        self.ended = []
        self.processors = []
        self._threads = threads
        self._handle = self._handle_async if kind == "async" else self._handle_plain

    def order(self, names, partition=0):
        for name in names.split():
            self.broker.produce("orders", name, key=None if name[0] == "-" else name[0], partition=partition)

    def start(self, config=(), *, follow=True, **options):
        options = {"handle": self._handle, "concurrency": 4, **options}
        self.processors.append(processor(self.broker, config=config, **options))
        return self._threads.submit(self.processors[-1].run, follow=follow)

    def wait_for_start(self, names):
        wait_until(lambda: set(names.split()) <= set(self.started), describe=lambda: self.started)

    def billed(self):
        return " ".join(name for name in map(bytes.decode, invoices(self.broker)) if name[0] != "z")

    def finish(self):
        self.held.clear()
        self.broker.wait_until_consumed("billing", "orders", timeout_s=TIMEOUT_S)
        return self.billed()

    def pass_probe(self):
        """Bill an order of the other partition. The worker then has had its chance to start and commit others."""
        name = f"z{len(self.started)}"
        self.order(name, partition=1)
        wait_until(lambda: name.encode() in invoices(self.broker))

    def _handle_plain(self, order, transaction):
        self.started.append(name := order.value().decode())
        wait_until(lambda: name not in self.held)
        self._end(name, transaction)

    async def _handle_async(self, order, transaction):
        self.started.append(name := order.value().decode())
        await async_wait_until(lambda: name not in self.held)
        self._end(name, transaction)

    def _end(self, name, transaction):
        transaction.send("invoices", name)
        self.ended.append(name)
        if self.errors[name]:
            raise self.errors[name].pop(0)


@pytest.fixture
def kind():
    return "plain"


@pytest.fixture
def shop(kind):
    config = {
        "group.min.session.timeout.ms": 1_000,
        "group.consumer.min.heartbeat.interval.ms": 100,
        "group.consumer.heartbeat.interval.ms": 100,
    }
    with Broker(config=config) as broker, ThreadPoolExecutor() as threads:
        broker.create_topic("orders", partitions=2)
        broker.create_topic("invoices")
        shop = Shop(broker, threads, kind)
        yield shop
        shop.held.clear()
        for each in shop.processors:
            each.stop()


@both_kinds
def test_slow_record_delays_only_its_key_and_the_commits_behind_it(shop):
    shop.held = {"b1", "-1"}
    shop.order("a1 b1 b2 -1 -2 a2")
    running = shop.start(follow=False)
    shop.wait_for_start("-2 a2")
    shop.pass_probe()

    assert "b2" not in shop.started
    assert (shop.billed(), group_offsets(shop.broker)[0]) == ("a1", 1)
    assert not running.done()
    assert shop.finish() == "a1 b1 b2 -1 -2 a2"
    running.result(TIMEOUT_S)
    assert max(Counter(shop.started).values()) == 1


def test_marker_at_the_end_does_not_move_the_offset_past_a_running_call(shop):
    shop.held = {"a1"}
    with transaction_sync(Producer({**shop.broker.client_config(), "transactional.id": "shop"})) as txn:
        txn.send("orders", b"a1", partition=0)
    shop.start()
    shop.wait_for_start("a1")
    shop.pass_probe()
    shop.pass_probe()

    assert group_offsets(shop.broker)[0] == 0
    assert shop.finish() == "a1"
    wait_until(lambda: group_offsets(shop.broker)[0] == 2)


@both_kinds
def test_partitions_take_the_one_free_place_in_turn(shop):
    shop.held = {"a1", "b1"}
    shop.order("a1 b1 c1 d1 e1")
    shop.start(concurrency=2)
    shop.wait_for_start("a1 b1")
    shop.order("v1 w1 x1", partition=1)
    shop.broker.faults.delay("Fetch", 0).wait_for_hits(8, timeout_s=TIMEOUT_S)
    assert len(shop.started) == 2

    shop.held.remove("b1")

    shop.wait_for_start("e1 x1")
    assert shop.started[2:] == ["v1", "c1", "w1", "d1", "x1", "e1"]


@both_kinds
def test_failure_holds_later_records_but_not_earlier_ones(shop):
    shop.held = {"a1"}
    shop.errors["b1"] = [ConnectionError("prices are down")] * 1_000
    shop.order("a1 a2 b1")
    shop.start(wait_on=ConnectionError, retries=0)
    wait_until(lambda: "prices are down" in str(shop.processors[0].status().waiting_for))
    shop.held.add("b1")
    wait_until(lambda: shop.started.count("b1") > shop.ended.count("b1"))
    shop.order("c1")
    shop.held.remove("a1")
    wait_until(lambda: shop.billed() == "a1 a2")
    shop.pass_probe()

    assert "c1" not in shop.started
    shop.errors["b1"].clear()
    assert shop.finish() == "a1 a2 b1 c1"


@both_kinds
def test_each_record_counts_its_own_retries_and_a_letter_frees_its_key(shop):
    shop.errors |= {"a1": [ValueError()], "b1": [ValueError(), asyncio.CancelledError()], "c1": [ValueError()]}
    shop.order("a1 b1 c1 b2")
    shop.broker.produce("orders", "other", partition=0, headers=[redrive_header(group_id="audit", topic="orders")])

    shop.start(retries=1, dead_letter_topic="failed")

    assert shop.finish() == "a1 c1 b2"
    assert [letter.value for letter in shop.broker.records("failed")] == [b"b1"]
    assert [name for name in shop.started if name[0] == "b"] == ["b1", "b1", "b2"]


def test_retry_waits_for_its_pause(shop):
    times = []

    def handle(*_):
        times.append(time.monotonic())
        assert len(times) > 1

    shop.order("a1")
    shop.start(handle=handle, follow=False).result(TIMEOUT_S)

    assert times[1] - times[0] >= 0.1


def test_record_without_a_letter_ends_the_run_after_the_earlier_ones_commit(shop):
    shop.held = {"a1"}
    shop.errors["b1"] = [ValueError()]
    shop.order("a1 a2 b1 c1")
    running = shop.start(retries=0)
    shop.wait_for_start("b1")
    shop.pass_probe()
    shop.held.clear()

    with pytest.raises(RecordFailedError) as caught:
        running.result(TIMEOUT_S)

    assert (caught.value.offset, shop.billed()) == (2, "a1 a2")


@both_kinds
def test_stop_waits_for_the_running_calls_and_commits_the_finished_prefix(shop):
    shop.held = {"a1", "b1"}
    shop.order("a1 b1 a2 c1")
    running = shop.start()
    shop.wait_for_start("a1 b1 c1")

    shop.processors[0].stop()
    shop.held.remove("a1")
    wait_until(lambda: shop.billed() == "a1")
    assert not running.done()
    shop.held.clear()
    running.result(TIMEOUT_S)

    assert "a2" not in shop.started
    assert shop.billed() == "a1 b1"
    assert not [each for each in threading.enumerate() if each.name.startswith("exactlog-handler")]
    shop.start()
    assert shop.finish() == "a1 b1 a2 c1"


@pytest.mark.parametrize(("presses", "billed"), [(1, "a1"), (2, "")])
def test_first_ctrl_c_commits_the_running_calls_and_a_second_abandons_them(shop, caplog, monkeypatch, presses, billed):
    async def handle(order, transaction):
        signal.raise_signal(signal.SIGINT)
        await async_wait_until(lambda: "waits for the call" in caplog.text)
        if presses == 2:
            signal.raise_signal(signal.SIGINT)
            await asyncio.Event().wait()
        copy(order, transaction)

    monkeypatch.setattr(concurrent_dispatch, "_LONG_WAIT_S", 0)
    shop.order("a1 a2")
    before = signal.signal(signal.SIGINT, signal.default_int_handler)  # a background job ignores the signal
    try:
        with pytest.raises(KeyboardInterrupt):
            processor(shop.broker, handle, concurrency=2).run()
    finally:
        after = signal.signal(signal.SIGINT, before)

    assert (shop.billed(), after) == (billed, signal.default_int_handler)


@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_revocation_waits_for_the_running_calls_and_commits_them(shop, protocol, caplog, monkeypatch):
    monkeypatch.setattr(concurrent_dispatch, "_LONG_WAIT_S", 0)
    shop.held = {"a1", "b1"}
    shop.order("a1")
    shop.order("b1", partition=1)
    shop.start(PROTOCOLS[protocol])
    shop.wait_for_start("a1 b1")

    shop.start(PROTOCOLS[protocol])
    wait_until(lambda: "waits for the call for the record at offset 0" in caplog.text)
    shop.held.clear()
    shop.broker.wait_for_assignment("billing", members=2)

    assert sorted(shop.finish().split()) == sorted(shop.started) == ["a1", "b1"]


@pytest.mark.parametrize("cause", ["expelled", "unknown-outcome"])
def test_repeated_call_does_not_overlap_the_first_one(shop, cause):
    shop.held = {"a1"}
    shop.order("a1")
    shop.start(PROTOCOLS["eager"])
    shop.wait_for_start("a1")

    if cause == "expelled":
        shop.broker.clock.advance_ms(60_000)
    else:
        shop.broker.faults.fail_after("EndTxn", "PRODUCER_FENCED", times=1)
        shop.order("z1", partition=1)
    time.sleep(1.5)  # a worker that did not wait would rejoin, and call the handler again

    assert shop.started.count("a1") == 1
    assert shop.finish() == "a1"


@both_kinds
def test_status_judges_the_oldest_call_while_the_worker_continues(shop):
    shop.held = {"a1", "b1"}
    shop.order("a1")
    shop.start({"max.poll.interval.ms": 2_000, "heartbeat.interval.ms": 100})
    shop.wait_for_start("a1")
    shop.order("b1")

    status = wait_until(shop.processors[0].status, accept=lambda each: each.is_stuck)

    assert "offset 0 of orders-0" in status.waiting_for
    shop.pass_probe()
    assert shop.finish() == "a1 b1"
    assert shop.processors[0].status().is_healthy


@pytest.mark.parametrize(
    ("count", "input_bytes", "output_bytes", "window"),
    [(1_200, 1, 1, 1_000), (12, 2**19, 1, 8), (12, 1, 2**19, 9)],
    ids=["records", "input", "output"],
)
def test_window_limits_the_calls_ahead_of_a_stuck_record(shop, count, input_bytes, output_bytes, window):
    def handle(order, transaction):
        if order.topic() == "orders":
            return copy(order, transaction)
        shop.started.append(order.offset())
        wait_until(lambda: order.offset() not in shop.held)
        return transaction.send("results", bytes(output_bytes), timestamp_ms=1 + order.offset())

    shop.broker.create_topic("wide", partitions=20)  # each gets the smallest window
    shop.broker.create_topic("results", config={"retention.ms": -1})
    producer = Producer(shop.broker.client_config())
    for _ in range(count):
        producer.produce("wide", bytes(input_bytes), partition=0)
    assert producer.flush(TIMEOUT_S) == 0
    shop.held = {0}
    shop.start(handle=handle, topics=["orders", "wide"], concurrency=2)
    wait_until(lambda: len(shop.started) >= window)
    shop.pass_probe()

    assert len(shop.started) == window
    shop.held.clear()
    shop.broker.wait_until_consumed("billing", "wide", timeout_s=TIMEOUT_S)
    assert [each.timestamp_ms - 1 for each in shop.broker.records("results")] == list(range(count))


@pytest.mark.parametrize("kind", ["async"])
def test_tasks_keep_running_during_a_commit(shop):
    shop.held = {"a1"}
    shop.order("a1")
    shop.start()
    shop.wait_for_start("a1")

    with shop.broker.faults.delay("EndTxn", TIMEOUT_S * 1000) as commit:
        shop.order("z1", partition=1)
        commit.wait_for_hits(timeout_s=TIMEOUT_S)
        shop.held.clear()
        wait_until(lambda: "a1" in shop.ended)
        assert commit.hits == 1

    assert shop.finish() == "a1"


@pytest.mark.parametrize("is_guest", [False, True])
@pytest.mark.parametrize("form", ["plain", "async", "returns-awaitable"])
def test_each_call_gets_a_copy_of_the_callers_context(shop, form, is_guest):
    tenant = ContextVar("tenant")
    tenant.set("acme")

    def handle(_order, transaction):
        transaction.send("invoices", tenant.get())
        tenant.set("changed")

    async def handle_async(*arguments):
        await asyncio.sleep(0)
        assert (threading.current_thread() is threading.main_thread()) == is_guest
        handle(*arguments)

    forms = {"plain": handle, "async": handle_async, "returns-awaitable": lambda *each: handle_async(*each)}  # noqa: PLW0108
    shop.order("a1 a2 a3")
    billing = processor(shop.broker, forms[form], concurrency=2)

    asyncio.run(billing.run_async(follow=False)) if is_guest else billing.run(follow=False)

    assert shop.billed() == "acme acme acme"


def test_default_calls_the_handler_on_the_callers_thread(shop):
    shop.order("a1")

    processor(shop.broker, lambda *_: shop.started.append(threading.get_ident())).run(follow=False)

    assert shop.started == [threading.get_ident()]


def test_each_call_waits_for_its_own_unfinished_task(shop):
    tasks = []

    async def later(order, transaction):
        await async_wait_until(lambda: len(tasks) == 3)
        await asyncio.sleep(0.01)
        assert order.value() != b"b1"
        copy(order, transaction)

    async def handle(order, transaction):
        tasks.append(asyncio.create_task(later(order, transaction)))

    shop.order("a1 b1 c1")
    shop.start(handle=handle, dead_letter_topic="failed", retries=0)

    assert shop.finish() == "a1 c1"


@both_kinds
def test_late_send_stops_the_processor(shop, kind):
    transactions = []

    def handle(_order, transaction):
        transactions.append(transaction)
        transactions[0].send("invoices")

    async def handle_async(*arguments):
        handle(*arguments)

    shop.order("a1 a2")
    running = shop.start(handle=handle if kind == "plain" else handle_async, dead_letter_topic="failed", follow=False)

    with pytest.raises(ConfigError, match="has returned"):
        running.result(TIMEOUT_S)


@both_kinds
def test_exit_in_a_handler_ends_the_run_without_a_letter(shop):
    shop.errors["a1"] = [SystemExit(3)]
    shop.order("a1 b1")

    error = shop.start(dead_letter_topic="failed", retries=0).exception(TIMEOUT_S)

    assert (type(error), error.code) == (SystemExit, 3)
    assert shop.broker.records("failed") == []


@pytest.mark.parametrize("concurrency", [0, "8", 2.5, None, True])
def test_concurrency_must_be_a_positive_integer(exactlog_broker, concurrency):
    with pytest.raises(ConfigError, match="concurrency"):
        processor(exactlog_broker, concurrency=concurrency)


def test_concurrency_with_a_database_names_the_remedy(exactlog_broker, tmp_path):
    with pytest.raises(ConfigError) as caught:
        processor(exactlog_broker, concurrency=2, database=f"sqlite:///{tmp_path}/shop.db")

    assert "earlier processor without a database" in caught.value.hint
