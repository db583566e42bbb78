"""A group of processors with `cooperative-sticky` gains a worker during a slow call, on exactlog and on Apache Kafka.

Only the old worker also reads an empty topic of refunds. So all orders move to the new worker, and a new partition of
the refunds makes only the old worker rejoin.
"""

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from threading import Event
from uuid import uuid4

import pytest

from exactlog.eos import Processor
from exactlog.eos.processing.group import membership
from tests.conformance.eos import processors
from tests.http.support import with_client
from tests.support.waiting import TIMEOUT_S, WaitTimeoutError, wait_until

pytestmark = [
    pytest.mark.slow,
    pytest.mark.timeout(300),
    pytest.mark.xdist_group("kafka"),
    pytest.mark.usefixtures("unchecked_ownership"),
]

unchecked_ownership = processors.unchecked_ownership

PARTITIONS = 2
WATCHFUL = {"topic.metadata.refresh.interval.ms": 500, "metadata.max.age.ms": 60_000}


class Billing:
    """One group with its topics. The old worker's calls wait until `release` is set."""

    def __init__(self, judge, stack):
        self.release = Event()
        self.calls = []
        self.placed = []
        self._judge = judge
        self._stack = stack
        self._threads = stack.enter_context(ThreadPoolExecutor())
        self._group = f"billing-{uuid4()}"
        self._orders = judge.create_topic(f"{self._group}-orders", PARTITIONS)
        self._refunds = judge.create_topic(f"{self._group}-refunds", PARTITIONS)
        self._invoices = judge.create_topic(f"{self._group}-invoices")
        self._refund_partitions = PARTITIONS
        stack.callback(self.release.set)

    def place_orders(self):
        orders = [b"%d" % (len(self.placed) + number) for number in range(PARTITIONS)]
        self._judge.fill(self._orders, orders, partitions=PARTITIONS)
        self.placed += orders

    def start_old_worker(self, config, *, concurrency):
        def bill_slowly(order, transaction):
            self._bill(order, transaction)
            self.release.wait()

        self.place_orders()
        self._start(bill_slowly, [self._orders, self._refunds], config, concurrency)
        wait_until(lambda: len(self.calls) == concurrency)

    def start_new_worker(self):
        """Return a function that stops it."""
        return self._start(self._bill, [self._orders], {}, 1)

    def wait_for_two_members(self, *states):
        wait_until(self._description, accept=lambda group: len(group.members) == 2 and group.state in states)

    def grow_until(self, condition):
        """Add partitions. A busy worker rejoins once for each, but it can miss one that comes during a rebalance."""

        def grow():
            self._refund_partitions += 1
            self._request(lambda client: client.create_partitions(self._refunds, self._refund_partitions))
            with suppress(WaitTimeoutError):
                return wait_until(condition, timeout_s=3)

        wait_until(grow)

    def is_growth_assigned(self):
        return any((self._refunds, PARTITIONS) in (member.assigned or ()) for member in self._description().members)

    def has_committed_all(self):
        offsets = self._request(lambda client: client.list_committed_offsets(self._group))
        return sum(each.offset for each in offsets.values()) == len(self.placed)

    def final_invoices(self):
        self.place_orders()
        wait_until(self.has_committed_all, describe=self._description)
        return self._judge.values(self._invoices)

    def _bill(self, order, transaction):
        self.calls.append(order.value())
        transaction.send(self._invoices, order.value())

    def _start(self, handle, topics, config, concurrency):
        settings = {"bootstrap.servers": self._judge.bootstrap, "log_level": 0, "fetch.wait.max.ms": 50}
        settings["partition.assignment.strategy"] = "cooperative-sticky"
        worker = Processor(settings | config, group=self._group, topics=topics, handle=handle, concurrency=concurrency)
        running = self._threads.submit(worker.run)
        self._stack.callback(worker.stop)

        def stop():
            worker.stop()
            running.result(TIMEOUT_S)

        return stop

    def _description(self):
        return self._request(lambda client: client.describe_group(self._group))

    def _request(self, send):
        return with_client(self._judge.bootstrap, send)


@pytest.fixture
def billing(judge):
    with ExitStack() as stack:
        yield Billing(judge, stack)


@pytest.fixture
def unknown_metadata(monkeypatch):
    monkeypatch.setattr(membership, "_METADATA_PREFIX", b"CGMDv0:")


def scale_out_and_in(billing, *states):
    """Let a new worker bill the held orders and leave. Only an old worker that rejoins can then bill later ones."""
    stop_new_worker = billing.start_new_worker()
    billing.wait_for_two_members("Stable", *states)
    billing.grow_until(billing.has_committed_all)
    stop_new_worker()
    billing.release.set()


@pytest.mark.parametrize("concurrency", [1, PARTITIONS], ids=["revocation is queued", "revocation runs"])
@pytest.mark.parametrize(
    "broker_name",
    [pytest.param("exactlog", marks=pytest.mark.quick), pytest.param("apache-kafka", marks=pytest.mark.peer)],
)
def test_old_worker_commits_no_moved_order_and_rejoins(billing, concurrency):
    billing.start_old_worker(WATCHFUL, concurrency=concurrency)

    scale_out_and_in(billing)

    assert billing.final_invoices() == billing.placed


def test_assignment_that_is_queued_before_the_revocation_does_not_permit_its_commit(billing):
    billing.start_old_worker(WATCHFUL, concurrency=1)
    billing.grow_until(billing.is_growth_assigned)

    scale_out_and_in(billing, "PreparingRebalance")

    assert billing.final_invoices() == billing.placed


@pytest.mark.usefixtures("unknown_metadata")
def test_old_worker_with_unknown_metadata_commits_no_moved_order_and_rejoins(billing):
    """It rejoins only once the group has stopped waiting for it, which takes `max.poll.interval.ms`."""
    billing.start_old_worker(WATCHFUL | {"max.poll.interval.ms": 20_000}, concurrency=PARTITIONS)

    scale_out_and_in(billing)

    assert billing.final_invoices() == billing.placed


@pytest.mark.parametrize("is_metadata_known", [True, False])
def test_ordinary_revocation_replaces_no_clients(billing, caplog, request, is_metadata_known):
    if not is_metadata_known:
        request.getfixturevalue("unknown_metadata")
    billing.start_old_worker({"topic.metadata.refresh.interval.ms": 300_000}, concurrency=PARTITIONS)
    billing.start_new_worker()
    billing.wait_for_two_members("Stable")
    billing.release.set()

    assert billing.final_invoices() == billing.placed
    assert "restarts" not in caplog.text
    if is_metadata_known:  # the revocation has committed its calls, so none is repeated
        assert sorted(billing.calls) == billing.placed
