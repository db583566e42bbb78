"""Of the workers that merge several topics into a database, one reads and the others stand by."""

import json
from concurrent.futures import ThreadPoolExecutor
from threading import Event
from types import SimpleNamespace

import pytest

from exactlog.eos.processing.group.standby import Standby
from tests.conformance.eos import processors
from tests.conformance.eos.processors import ORDERS, HeldHandler, counts, invoices, processor
from tests.support.waiting import TIMEOUT_S, wait_until

broker = processors.broker
start = processors.start

TOPICS = ["orders", "usage"]
PROTOCOLS = {
    "eager": {},
    "cooperative": {"partition.assignment.strategy": "cooperative-sticky"},
    "consumer": {"group.protocol": "consumer"},
}


@pytest.fixture
def merged(broker, tmp_path):
    broker.create_topic("usage", 4)
    return {"topics": TOPICS, "database": f"sqlite:///{tmp_path}/shop.db"}


def stands_by(worker):
    return "stands by" in str(worker.status().waiting_for)


def consume(broker):
    broker.wait_until_consumed("billing", TOPICS, timeout_s=TIMEOUT_S)


@pytest.mark.parametrize("topics", [TOPICS, ["^(orders|usage)$"]], ids=["named", "pattern"])
def test_second_worker_is_a_healthy_standby_and_takes_over(broker, start, merged, topics):
    first = start(**merged | {"topics": topics})
    consume(broker)
    second = start(**merged | {"topics": topics})
    wait_until(lambda: stands_by(second))
    assert second.status().is_healthy
    assert second.metrics.snapshot()['exactlog_processor_failing{group="billing"}'] == 0

    first.stop()
    first.result()
    broker.produce("usage", "5")
    consume(broker)

    assert invoices(broker) == [*ORDERS, b"5"]
    assert counts(second, "records_total") == {"handled": 1}
    assert not stands_by(second)


def test_standby_serves_the_callbacks_of_its_consumer(broker, start, merged):
    """Otherwise they would pile up in memory for as long as it stands by."""
    reports = []
    start(**merged)
    consume(broker)
    second = start(config={"statistics.interval.ms": 50, "stats_cb": reports.append}, **merged)
    wait_until(lambda: stands_by(second))
    reports.clear()

    wait_until(lambda: any(json.loads(each)["type"] == "consumer" for each in reports))


@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_workers_that_join_together_keep_the_order(broker, start, merged, monkeypatch, protocol):
    def join_once(standby, is_over):
        if len(joined) >= 2:
            return wait(standby, is_over)
        joined.append(standby)
        return True

    def stall_until_both_are_members(standby):
        return are_members.is_set() and may_handle(standby)

    joined, are_members, wait, may_handle = [], Event(), Standby.wait, Standby.may_handle
    monkeypatch.setattr(Standby, "wait", join_once)
    monkeypatch.setattr(Standby, "may_handle", stall_until_both_are_members)
    for number in range(5, 25):
        broker.clock.advance_ms(1_000)
        broker.produce("usage", str(number), partition=number % 4)
    workers = [start(config=PROTOCOLS[protocol], clock=broker.clock, **merged) for _ in range(2)]
    broker.wait_for_assignment("billing", 2, timeout_s=TIMEOUT_S)

    are_members.set()
    consume(broker)

    assert list(map(int, invoices(broker))) == list(range(25))
    wait_until(lambda: sum(map(stands_by, workers)) == 1)


def test_member_without_partitions_stands_by_if_it_has_the_higher_id(broker, start, merged, monkeypatch):
    """The consumer protocol reports no empty first assignment, and the other worker waits for this one to leave."""

    def rivals_with_lower_ids(standby, group):
        others = [each for each in rivals(standby, group) if each.member_id != standby._clients.consumer.memberid()]
        return [SimpleNamespace(member_id="", group_instance_id=None) for _ in others] if are_members.is_set() else []

    are_members, rivals = Event(), Standby._rivals
    monkeypatch.setattr(Standby, "_rivals", rivals_with_lower_ids)
    for topic in (topics := ["prices", "calls"]):
        broker.create_topic(topic, 1)
    options = merged | {"topics": topics, "config": PROTOCOLS["consumer"] | {"group.remote.assignor": "range"}}
    monkeypatch.setattr(Standby, "note_rebalance", lambda _: None)  # as for the member that gets no partition
    workers = [start(**options) for _ in range(2)]
    broker.wait_for_assignment("billing", 2, timeout_s=TIMEOUT_S)

    are_members.set()

    wait_until(lambda: any(map(stands_by, workers)))


@pytest.mark.slow
def test_standby_replaces_a_worker_that_hangs_outside_the_database(broker, start, merged, monkeypatch):
    quick = {"session.timeout.ms": 6_000, "max.poll.interval.ms": 6_000}
    start(config=quick, **merged)
    consume(broker)
    second = start(**merged)
    wait_until(lambda: stands_by(second))
    hangs, is_over, may_handle = [TIMEOUT_S], Event(), Standby.may_handle
    monkeypatch.setattr(Standby, "may_handle", lambda at: (hangs and is_over.wait(hangs.pop()), may_handle(at))[1])
    wait_until(lambda: not hangs)

    broker.produce("usage", "5")
    consume(broker)
    is_over.set()

    assert counts(second, "records_total") == {"handled": 1}


def test_successor_with_the_name_of_the_active_worker_does_not_stand_by(broker, start, merged):
    start(name="one", **merged)
    consume(broker)

    successor = start(name="one", **merged)

    wait_until(lambda: (broker.produce("usage", "5"), counts(successor, "records_total"))[1])


def test_standby_without_follow_returns_once_the_group_has_caught_up(broker, start, merged):
    second = processor(broker, **merged)
    with ThreadPoolExecutor() as threads, HeldHandler() as held:
        start(held, **merged)
        wait_until(lambda: held.calls)
        running = threads.submit(second.run, follow=False)
        wait_until(lambda: stands_by(second))
        assert not running.done()

    running.result()
    assert invoices(broker) == ORDERS


@pytest.mark.parametrize(
    ("first", "second"),
    [({}, {"topics": [*TOPICS, "failed"]}), ({"topics": ["usage"]},) * 2, ({"database": None},) * 2],
    ids=["other topics", "one topic", "no database"],
)
def test_other_workers_share_the_partitions(broker, start, merged, first, second):
    start(**merged | first)
    broker.wait_for_assignment("billing", 1, timeout_s=TIMEOUT_S)
    worker = start(**merged | second)

    broker.wait_for_assignment("billing", 2, timeout_s=TIMEOUT_S)
    assert not stands_by(worker)
