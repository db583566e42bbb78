"""A processor in an asyncio application: its status, its handlers' tasks and SIGTERM."""

import asyncio
import logging
import signal
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextvars import ContextVar
from threading import Event, get_ident
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from exactlog.eos import ProcessorStatus, RecordFailedError
from exactlog.eos.processing.calls import handler_tasks
from exactlog.eos.runtime.sigterm import stopping_on_sigterm
from exactlog.testing import Broker
from tests.conformance.eos import processors
from tests.conformance.eos.processors import ORDERS, copy, fail_at_two, invoices, processor
from tests.http.support import with_client
from tests.support.waiting import TIMEOUT_S, wait_until

broker = processors.broker
start = processors.start
current = ContextVar("current")

APPLICATION = """
import asyncio, signal, sys
from exactlog.eos import Processor
from exactlog.eos.runtime import sigterm

sigterm.GRACE_S = 3

async def bill(order, transaction):
    signal.raise_signal(signal.SIGTERM)
    transaction.send("invoices", order.value())

async def main():
    if sys.argv[2] == "own":
        signal.signal(signal.SIGTERM, lambda *_: None)
    await Processor({"bootstrap.servers": sys.argv[1]}, group="billing", topics=["orders"], handle=bill).run_async()
    await asyncio.sleep(5)

asyncio.run(main())
"""
FORKING_SERVER = """
import os, sys, sqlalchemy
from exactlog.eos import Processor

def bill(order, transaction):
    assert "parent" not in transaction.db.info
    transaction.send("invoices", order.value())

engine = sqlalchemy.create_engine(sys.argv[2])
with engine.connect() as connection:
    connection.info["parent"] = True
billing = Processor({"bootstrap.servers": sys.argv[1]}, group="billing", topics="orders", handle=bill, database=engine)
for _ in range(2):
    if os.fork() == 0:
        billing.run(follow=False)
        sys.exit()
assert [os.wait()[1], os.wait()[1]] == [0, 0]
"""


@pytest.mark.parametrize("interval_ms", [1_000, pytest.param(300_000, marks=pytest.mark.slow)])
def test_hanging_handler_is_named_and_is_unhealthy_after_the_poll_interval(interval_ms):
    released = Event()
    with Broker(config={"group.min.session.timeout.ms": 1_000}) as broker, ThreadPoolExecutor() as threads:
        broker.produce("orders", "tea")
        billing = processor(broker, lambda *_: released.wait(), {"max.poll.interval.ms": interval_ms})
        threads.submit(billing.run)
        try:
            wait_until(lambda: "offset 0 of orders-0" in (billing.status().waiting_for or ""))
            assert billing.status().is_running
            assert billing.status().is_healthy == (interval_ms == 300_000)
            released.set()
            wait_until(lambda: billing.status().is_healthy and billing.status().waiting_for is None)
        finally:
            released.set()
            billing.stop()

    assert not billing.status().is_healthy


@pytest.mark.slow
def test_forked_children_share_neither_a_transactional_id_nor_a_connection(broker, tmp_path):
    command = [sys.executable, "-c", FORKING_SERVER, broker.bootstrap_servers, f"sqlite:///{tmp_path}/shop.db"]
    subprocess.run(command, check=True, timeout=2 * TIMEOUT_S)

    assert invoices(broker) == ORDERS
    assert len(with_client(broker.bootstrap_servers, lambda client: client.list_transactions())) == 2


async def test_status_and_log_show_the_start_and_the_error(broker, caplog):
    caplog.set_level(logging.INFO, "exactlog.eos")
    seen = set()

    async def handle(order, transaction):
        seen.add(billing.status())
        fail_at_two(order, transaction)

    billing = processor(broker, handle, retries=0)
    with pytest.raises(RecordFailedError) as caught:
        await billing.run_async()

    assert seen == {ProcessorStatus(is_running=True, waiting_for=None, error=None)}
    assert billing.status() == ProcessorStatus(is_running=False, waiting_for=None, error=caught.value)
    assert "starts on orders" in caplog.text
    assert "has failed: cannot process" in caplog.text
    billing.stop()
    await billing.run_async()
    assert "returns immediately" in caplog.text


@pytest.mark.slow
def test_status_shows_a_missing_topic_and_an_outage_that_outlasts_the_assignment(broker, start):
    running = start(config={"session.timeout.ms": 6_000}, topics=["refunds"])
    wait_until(lambda: "refunds" in str(running.status().waiting_for))
    broker.create_topic("refunds")
    wait_until(lambda: processors.group_offsets(broker, "refunds") and running.status().waiting_for is None)

    broker.kill()
    wait_until(lambda: running.status().waiting_for)
    for _ in range(8):
        time.sleep(1)
        assert running.status().waiting_for
    broker.restart()

    wait_until(lambda: running.status().waiting_for is None)
    assert running.status().is_running


async def test_sending_tasks_are_awaited_without_listing_the_hosts_tasks(broker, monkeypatch):
    tasks = []

    async def later(order, holder=None):
        await asyncio.sleep(0.01)
        copy(order, current.get() if holder is None else holder.transaction)

    async def handle(order, transaction):
        if order.offset() % 2:
            current.set(transaction)
            tasks.append(asyncio.create_task(later(order)))
        else:
            sending = later(order, SimpleNamespace(transaction=transaction))
            tasks.append(asyncio.create_task(asyncio.wait_for(sending, TIMEOUT_S)))

    listing_threads = set()
    all_tasks = asyncio.all_tasks
    monkeypatch.setattr(asyncio, "all_tasks", lambda *loop: listing_threads.add(get_ident()) or all_tasks(*loop))

    await processor(broker, handle).run_async(follow=False)

    assert get_ident() not in listing_threads
    assert invoices(broker) == ORDERS
    assert asyncio.get_running_loop().get_task_factory() is None


def test_reference_beside_an_endless_task_neither_hangs_nor_fails(broker, monkeypatch):
    monkeypatch.setattr(handler_tasks, "GRACE_S", 0.05)

    class Service:
        def __init__(self):
            self.tasks = []
            self.audit = Mock()

        async def keep_alive(self):
            await asyncio.Event().wait()

        async def fail(self):
            raise ConnectionError

        async def handle(self, order, transaction):
            self.last = transaction
            self.audit(transaction)
            current.set(transaction)
            self.tasks += map(asyncio.create_task, [self.keep_alive(), self.fail()])
            self.tasks[-1].add_done_callback(asyncio.Task.exception)
            copy(order, transaction)

    processor(broker, Service().handle, retries=0).run(follow=False)

    assert invoices(broker) == ORDERS


@pytest.mark.slow
@pytest.mark.parametrize(("handler", "status"), [("default", -signal.SIGTERM), ("own", 0)])
def test_sigterm_is_raised_again_only_if_it_had_its_default_action(broker, handler, status):
    command = [sys.executable, "-c", APPLICATION, broker.bootstrap_servers, handler]

    assert subprocess.run(command, check=False, timeout=TIMEOUT_S).returncode == status
    assert invoices(broker) == ORDERS[:1]


def test_overlapping_runs_restore_the_signal_in_any_order():
    before = signal.getsignal(signal.SIGTERM)
    stops = [Mock(), Mock()]
    runs = [stopping_on_sigterm(stop, is_guest=False) for stop in stops]
    for run in runs:
        run.__enter__()
    signal.raise_signal(signal.SIGTERM)
    for run in runs:
        run.__exit__(None, None, None)

    assert [stop.call_count for stop in stops] == [1, 1]
    assert signal.getsignal(signal.SIGTERM) == before
