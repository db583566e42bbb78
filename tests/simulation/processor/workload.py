"""Runs one seed: orders under faults, then a calm in which everything must be billed exactly once."""

import faulthandler
import logging
import signal
import time
from contextlib import ExitStack, closing
from random import Random

from exactlog.testing import Broker
from tests.simulation.processor import checker
from tests.simulation.processor.databases import Postgres, Sqlite
from tests.simulation.processor.faults import Faults
from tests.simulation.processor.launcher import Launcher
from tests.simulation.processor.model import SharedState
from tests.simulation.processor.orders import Orders
from tests.simulation.processor.plan import BROKER_CONFIG, EXPIRED, GROUP, INVOICES, LETTERS, TIMEOUT_S, TIMEOUTS
from tests.simulation.processor.service import Service
from tests.simulation.processor.supervisor import Supervisor

_logger = logging.getLogger("search")

_FAULTS_PER_SEED = 10
_OUTPUTS = (INVOICES, TIMEOUTS, EXPIRED)


def run(plan, counts, *, folder, postgresql):
    """Run a seed in a process that has no threads yet. Raises `AssertionError` for a broken promise."""
    faulthandler.enable()
    faulthandler.register(signal.SIGUSR1)  # the workers inherit both
    shared = SharedState.create()
    with ExitStack() as stack:
        launcher = stack.enter_context(closing(Launcher(plan, shared)))
        broker = stack.enter_context(Broker(config=BROKER_CONFIG))
        database = None
        if plan.database:
            database = Sqlite(folder / "shop.db") if plan.database.startswith("sqlite") else Postgres(postgresql, plan)
            stack.callback(database.close)
        workers = Supervisor(plan, launcher, counts, servers=broker.bootstrap_servers, url=database and database.url)
        stack.callback(workers.kill_all)
        service = Service(plan, shared, broker, Orders(plan, shared, broker), workers, database)
        stack.callback(service.orders.disconnect)
        try:
            _start(service)
            if plan.starts_again:
                _start_again(service, counts)
            _disturb(service, counts)
            _finish(service)
        except AssertionError:
            _log_state(service)
            raise
        counts["orders"] = len(service.orders.placed)
        counts["counted records"] = sum(shared.counted)
        counts["letters"] = len(broker.records(LETTERS))
        counts["timeouts"] = len(broker.records(EXPIRED))
        counts["delayed retries"] = sum(len(service.orders.retries(topic)) for topic in plan.retry_topics)
        counts["overlapping calls"] = shared.overlapping_calls


def _start(service):
    service.orders.add_topic("orders", partitions=2)
    service.orders.place_one_in_each_partition()
    if service.plan.starts_again:
        service.shared.fixed_below = 2**30  # the last redrive would also send the letters of the earlier life
    _start_workers(service)


def _start_again(service, counts):
    """Delete the group once it has finished and waiting retries, and rebuild its output and its database."""
    orders, workers, shared = service.orders, service.workers, service.shared
    for _ in range(5):
        orders.place()
    service.wait_until(service.has_caught_up, "the orders of the earlier life")
    workers.stop_all(signal.SIGTERM)
    service.wait_until(lambda: not workers.running and not orders.group().members, "the group to be empty")
    counts["deleted groups"] += 1
    counts["retries of deleted groups"] += sum(len(orders.retries(topic)) for topic in service.plan.retry_topics)
    orders.delete_group(_OUTPUTS)
    if service.database is not None:
        service.database.clear()
    for number in range(len(orders.placed)):
        shared.finished[number] = shared.decided[number] = False
        shared.failures[number] *= number % 2  # some orders with an old retry fail again, and others do not
    shared.counted[:] = [0] * len(shared.counted)
    shared.fixed_below = 0
    workers.has_positions = False
    _start_workers(service)


def _start_workers(service):
    for topic in _OUTPUTS:
        service.broker.create_topic(topic, partitions=2)
    service.workers.start_all()
    offsets = service.orders.committed_offsets
    service.wait_until(lambda: any(topic == "orders" for topic, _ in offsets()), "the first commit")
    service.workers.has_positions = service.database is not None


def _disturb(service, counts):
    random = Random(f"pauses {service.plan.seed}")
    faults = Faults(service)
    for fault in faults.choose(_FAULTS_PER_SEED):
        _logger.info("Fault: %s", fault.__name__)
        counts[fault.__name__] += 1
        fault()
        service.orders.place()
        service.workers.watch(random.choice([0, 0.02, 0.1]))
        # Without these waits, the faults would pile up, and few of them would meet a working group.
        if random.random() < 0.5:
            service.wait_at_most(3 * TIMEOUT_S, service.has_caught_up)
    faults.clear()
    _logger.info("The faults have ended.")


def _finish(service):
    _drain_and_check(service)
    if service.plan.kind != "blocks":
        service.shared.fixed_below = len(service.orders.placed)
        code = service.workers.redrive()
        assert code == 0, f"a redrive failed without a fault: it exited with {code}"
        service.wait_until(service.orders.are_consumed, "the redriven orders")
    service.broker.faults.rebalance(GROUP)  # a consumer that ignores rebalances stays a member until the next one
    service.wait_until(service.is_group_settled, "every worker to be a member again")
    service.workers.stop_all(signal.SIGTERM)
    service.wait_until(lambda: not service.workers.running, "the workers to stop")
    service.wait_until(service.orders.are_consumed, "the last transactions to end")
    checker.check_results(service.plan, service.broker, service.orders, service.checked_snapshot())
    checker.check_all_billed(service.broker, len(service.orders.placed))
    if not service.workers.was_restored:  # a restore can undo a SQL commit whose records had counted
        checker.check_counted_once(service.broker, [*service.orders.topics, TIMEOUTS], sum(service.shared.counted))


def _drain_and_check(service):
    service.orders.place_one_in_each_partition()  # an idle worker notices a restore only at its next record
    service.wait_until(service.orders.are_consumed, "the remaining orders")
    checker.check_results(service.plan, service.broker, service.orders, service.checked_snapshot())


def _log_state(service):
    """Log the workers' stacks, the database and the broker, because a replay may not fail again."""
    for name in service.workers.names:
        service.workers.send(name, signal.SIGUSR1)
        time.sleep(0.5)  # otherwise the stacks are interleaved
    if service.database is not None:
        _logger.info("%s", service.database.snapshot())
    _logger.info("%s", service.broker.start().describe())
