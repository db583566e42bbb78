"""The handlers that turn an order into an invoice and a row. They also check the order of their own calls."""

import asyncio
import json
import logging
import os
import random
import signal
import threading
import time
from contextlib import contextmanager
from itertools import takewhile

from exactlog.eos.processing.delay_rules import OriginalRecord
from tests.simulation.processor.model import Invoice, Order
from tests.simulation.processor.plan import EXPIRED, INVOICES, RETURNS, TIMEOUTS

_logger = logging.getLogger("worker")

_HOLD_STEP_S = 0.05


class Billing:
    """The handlers of one worker process."""

    def __init__(self, plan, shared):
        self._plan = plan
        self._shared = shared
        self._lock = threading.Lock()
        self._running_keys = []
        self._failed_once = set()
        self._is_service_up = False

    def argument(self):
        """Return the handler as an argument of `Processor`."""
        if self._plan.takes_lists:
            return {"handle_batch": self._handle_list_async if self._plan.is_async else self._handle_list}
        return {"handle": self.handle_async if self._plan.is_async else self.handle}

    def _handle_list(self, records, transaction):
        self._begin_list(records)
        for record in records:
            self.handle(record, transaction)

    async def _handle_list_async(self, records, transaction):
        self._begin_list(records)
        for record in records:
            await self.handle_async(record, transaction)

    def _begin_list(self, records):
        positions = [(each.topic(), each.partition(), each.offset()) for each in records]
        if len({each[:2] for each in positions}) != 1 or positions != sorted(set(positions)):
            _fail_seed(f"a list has the records {positions}")
        self._is_service_up = random.random() < 0.4  # a long list would hardly ever pass a draw for each order

    def handle(self, record, transaction):
        with self._call(record) as order:
            if self._plan.kind != "blocks":
                self.wait_while_held()
            time.sleep(order.wait_s)
            self._bill(transaction.db if self._plan.database else None, record, order, transaction)

    async def handle_async(self, record, transaction):
        with self._call(record) as order:
            for pause_s in self._pauses_while_held():
                await asyncio.sleep(pause_s)
            await asyncio.sleep(order.wait_s)
            if self._plan.database:
                await transaction.db.run_sync(self._bill, record, order, transaction)
            else:
                self._bill(None, record, order, transaction)

    def wait_while_held(self):
        for pause_s in self._pauses_while_held():
            time.sleep(pause_s)

    def _pauses_while_held(self):
        while self._shared.is_work_held:
            self._shared.has_held_work = True
            yield _HOLD_STEP_S

    @contextmanager
    def _call(self, record):
        order = Order(*json.loads(record.value()))
        key = None if isinstance(record, OriginalRecord) else record.key()  # a retry has left the order of its key
        if record.topic() == RETURNS and not self._plan.reads_returns:
            _fail_seed(f"order {order.number} of {RETURNS} has reached a release that does not read that topic")
        with self._lock:
            if key is not None and key in self._running_keys:
                _fail_seed(f"two calls of key {key} overlap")
            if order.previous is not None and not self._shared.finished[order.previous]:
                _fail_seed(f"order {order.number} began before order {order.previous} of its key had finished")
            if len(self._running_keys) >= self._plan.concurrency:
                _fail_seed(f"more than {self._plan.concurrency} calls overlap")
            self._shared.overlapping_calls += bool(self._running_keys)
            self._running_keys.append(key)
        try:
            yield order
        finally:
            with self._lock:
                self._running_keys.remove(key)

    def _bill(self, db, record, order, transaction):
        """Write first and fail afterwards, so that a failed call has output and rows to discard."""
        if record.topic() == TIMEOUTS:
            self._expire(db, record, order, transaction)
            return
        key = (record.key() or b"").decode()
        invoice = Invoice(record.topic(), record.partition(), record.offset(), order.number, key, nth=0)
        if db is not None:
            invoice = _write_rows(db, invoice)
        transaction.send(INVOICES, json.dumps(invoice), partition=record.partition() % 2)
        if self._plan.sets_timeout(order.number):
            timeout = Order(order.number, None, "good", 0)
            transaction.send(TIMEOUTS, json.dumps(timeout), partition=order.number % 2)
        self._signal_if_due()
        if order.behavior == "outage" and not self._is_service_up and random.random() < 0.6:
            raise ConnectionError("outage")
        if order.behavior == "flaky" and self._fails_again(order.number):
            raise ValueError("flaky")
        self._shared.finished[order.number] = self._shared.decided[order.number] = True
        if order.behavior == "poison" and order.number >= self._shared.fixed_below:
            raise ValueError("poison")

    def _fails_again(self, number):
        if not self._plan.retry_topics:
            is_first = number not in self._failed_once
            self._failed_once.add(number)
            return is_first
        self._shared.finished[number] = True
        self._shared.failures[number] += 1
        return self._shared.failures[number] <= len(self._plan.steps_s)

    def _expire(self, db, record, order, transaction):
        due_at = record.timestamp()[1] / 1000 + self._plan.delay_s
        if time.time() < due_at:
            _fail_seed(f"the timeout of order {order.number} is early")
        for number, placed_at in enumerate(takewhile(bool, self._shared.placed_at)):
            if placed_at < due_at and not self._shared.decided[number]:
                _fail_seed(f"the timeout of order {order.number} has overtaken order {number}")
        rows = 0  # the timeout's decision depends on whether it finds its order's row
        if db is not None:
            execute = getattr(db, "exec_driver_sql", db.execute)
            [(rows,)] = execute(f"SELECT count(*) FROM billed WHERE number = {order.number}").fetchall()
            execute(f"INSERT INTO expired VALUES ({order.number}, {rows})")
        transaction.send(EXPIRED, str(order.number), key=str(rows))
        self._signal_if_due()

    def _signal_if_due(self):
        if self._shared.calls_until_signal > 0:
            self._shared.calls_until_signal -= 1
            if self._shared.calls_until_signal == 0:
                _logger.info("%s in the handler", signal.Signals(self._shared.signal).name)
                os.kill(os.getpid(), self._shared.signal)


def _write_rows(db, invoice):
    """Read the counts and write them back. An atomic update or a unique key would hide a race or a duplicate."""
    execute = getattr(db, "exec_driver_sql", db.execute)
    counts = f"SELECT invoices, (SELECT count(*) FROM billed WHERE order_key = '{invoice.key}') FROM total"
    [(total, of_key)] = execute(counts).fetchall()
    invoice = invoice._replace(nth=of_key + 1)
    execute(f"INSERT INTO billed VALUES {tuple(invoice)}")
    execute(f"UPDATE total SET invoices = {total + 1}")
    return invoice


def _fail_seed(problem):
    """End the process, because the processor would take an exception for the failure of a record."""
    _logger.critical(problem)
    os._exit(1)
