"""A worker that has work and commits none says where it waits. Any other worker adds no warning."""

import asyncio
import logging
import threading
import time
from contextlib import ExitStack, contextmanager

import pytest

from exactlog.concurrency import stalls
from exactlog.eos import Processor
from exactlog.eos.processing import loop
from exactlog.eos.processing.group.clients import ClientPair
from exactlog.journal import Journals
from exactlog.journal.projections.partition_feed import PartitionFeed
from exactlog.testing import Broker
from tests.contract.progress.handler_kinds import KINDS, add_input, in_thread, name_of, run_kind
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

GAUGE = 'exactlog_projection_stalled_seconds{projection="totals"}'


class Clock:
    """Moves the time of the watch and of a processor's loop, and records who has read it since."""

    def __init__(self):
        self._state = (0, [])

    def __call__(self):
        skipped_s, readers = self._state
        readers.append(threading.current_thread())
        return time.monotonic() + skipped_s

    def skip(self, seconds):
        """Move the time, and return once each watch has checked it."""
        watches = [each for each in threading.enumerate() if each.name == "exactlog-stalls"]
        self._state = (self._state[0] + seconds, readers := [])
        wait_until(lambda: all(readers.count(each) > 3 or not each.is_alive() for each in watches))


@pytest.fixture
def clock(monkeypatch):
    monkeypatch.setattr(stalls, "monotonic", clock := Clock())
    monkeypatch.setattr(loop, "monotonic", clock)
    monkeypatch.setattr(stalls, "_CHECK_S", 0.02)
    return clock


@pytest.fixture
def pass_minutes(clock, monkeypatch):
    """Return a function that lets minutes pass, during each of which the worker must report to its watch."""
    notes = []
    for name in ("note_progress", "note_report"):
        note = getattr(stalls.StallWatch, name)
        monkeypatch.setattr(stalls.StallWatch, name, lambda watch, note=note: notes.append(note(watch)))

    def pass_minutes(count):
        for _ in range(count // 2):
            clock.skip(120)
            notes.clear()
            wait_until(lambda: notes or clock.skip(1))  # the loop may have begun only after the last skip

    return pass_minutes


@pytest.fixture
def broker():
    with Broker() as broker:
        yield broker


@pytest.fixture
def warnings(caplog):
    caplog.set_level(logging.WARNING)
    return lambda: [each for each in caplog.messages if "has committed nothing" in each]


class Blocker:
    def __init__(self):
        self.has_begun = threading.Event()
        self.may_end = threading.Event()

    def plain(self, *_):
        self.has_begun.set()
        self.may_end.wait()

    async def awaited(self, *_):
        self.has_begun.set()
        while not self.may_end.is_set():  # noqa: ASYNC110  another thread sets it
            await asyncio.sleep(0.05)


@contextmanager
def running(worker, blocker=None):
    run = in_thread(worker.run)
    try:
        wait_until(lambda: any(each.name == "exactlog-stalls" for each in threading.enumerate()))
        assert blocker is None or blocker.has_begun.wait(60)
        yield worker
    finally:
        if blocker is not None:
            blocker.may_end.set()
        worker.stop()
        run.result(timeout=60)


def processor(broker, handle, config=None, **options):
    config = {"bootstrap.servers": broker.bootstrap_servers} | (config or {})
    return Processor(config, **{"group": "billing", "topics": ["orders"]} | options, handle=handle)


def test_each_kind_of_blocked_handler_is_reported_with_its_stack(broker, clock, warnings, tmp_path):
    blockers = {kind: Blocker() for kind in KINDS}
    runs = []
    for kind, each in blockers.items():
        add_input(broker, kind)
        runs.append(
            in_thread(run_kind, kind, broker.bootstrap_servers, tmp_path, plain=each.plain, awaited=each.awaited)
        )
    try:
        wait_until(lambda: all(each.has_begun.is_set() for each in blockers.values()))
        clock.skip(301)
    finally:
        for each in blockers.values():
            each.may_end.set()
        for run in runs:
            run.result(timeout=60)

    for kind in KINDS:
        [warning] = [each for each in warnings() if f" {name_of(kind)} has" in each]
        assert f"of {name_of(kind)}-0" in warning
        assert ("in plain" if kind.endswith("plain") else "in awaited") in warning


@pytest.mark.parametrize(("poll_interval_ms", "limit_s"), [(200_000, 300), (900_000, 900)])
def test_processor_blocked_outside_its_handler_warns_and_stays_healthy(
    broker, clock, warnings, monkeypatch, *, poll_interval_ms, limit_s
):
    blocker, commit = Blocker(), ClientPair.commit
    monkeypatch.setattr(ClientPair, "commit", lambda *args, **options: (blocker.plain(), commit(*args, **options)))
    broker.produce("orders", b"1")

    with running(processor(broker, lambda *_: None, {"max.poll.interval.ms": poll_interval_ms}), blocker) as worker:
        clock.skip(limit_s - 70)
        assert (warnings(), worker.status().stalled_s) == ([], 0)

        clock.skip(70)
        status = worker.status()
        assert (status.stalled_s >= limit_s, status.is_healthy, bool(status.waiting_for)) == (True, True, True)
        clock.skip(limit_s / 2)
        [warning] = warnings()
        assert "in _commit_part" in warning
        clock.skip(limit_s)
        assert len(warnings()) == 2

        blocker.may_end.set()
        wait_until(lambda: worker.status().stalled_s == 0)
        broker.wait_until_consumed("billing", "orders")


def test_projection_blocked_outside_its_handler_shows_in_log_status_and_gauge(broker, clock, warnings, monkeypatch):
    blocker, fill = Blocker(), PartitionFeed.fill

    async def blocked_fill(feed):
        await blocker.awaited()
        await fill(feed)

    monkeypatch.setattr(PartitionFeed, "fill", blocked_fill)
    with Journals.open_sync(broker.bootstrap_servers) as journals:
        appended = journals["carts", "ann"].append([1])
        with running(journals.projection("totals", "carts", lambda *_: None), blocker) as worker:
            assert journals.metrics.snapshot()[GAUGE] == 0
            clock.skip(300)

            [warning] = warnings()
            assert "in blocked_fill" in warning
            assert journals.metrics.snapshot()[GAUGE] >= 300
            assert ["committed nothing" in each.problem for each in worker.status() if each.offset_lag] == [True]

            blocker.may_end.set()
            worker.wait_for(appended, timeout_s=60)
            wait_until(lambda: journals.metrics.snapshot()[GAUGE] == 0)


def refuse(*_):
    raise ConnectionError("the payment service is down")


@pytest.mark.parametrize("state", ["idle", "missing topic", "no matching topic", "wait_on", "outage"])
def test_processor_that_is_idle_or_has_reported_its_wait_adds_no_warning(broker, pass_minutes, warnings, state):
    broker.produce("orders", b"1")
    topics = {"missing topic": ["returns"], "no matching topic": ["^returns-.*"]}.get(state, ["orders"])
    handle = refuse if state == "wait_on" else lambda *_: None

    with running(processor(broker, handle, topics=topics, wait_on=ConnectionError)) as worker:
        if state == "outage":
            broker.wait_until_consumed("billing", "orders")
            broker.stop()
            wait_until(lambda: worker.status().waiting_for)
        pass_minutes(8)

        assert warnings() == []
        assert state == "outage" or bool(worker.status().stalled_s) == (state == "wait_on")


@pytest.mark.parametrize("state", ["idle", "missing topic", "retries", "outage"])
def test_projection_that_is_idle_or_has_reported_its_wait_adds_no_warning(broker, pass_minutes, warnings, state):
    with Journals.open_sync(broker.bootstrap_servers) as journals:
        appended = journals["carts", "ann"].append([1])
        topic = "returns" if state == "missing topic" else "carts"
        handle = refuse if state == "retries" else lambda *_: None
        with running(journals.projection("totals", topic, handle, attempts=1_000)) as worker:
            if state == "outage":
                worker.wait_for(appended, timeout_s=60)
                broker.stop()
            pass_minutes(8)

            assert warnings() == []
            assert bool(journals.metrics.snapshot()[GAUGE]) == (state in {"retries", "outage"})
            if state == "outage":
                broker.start()


def test_busy_workers_add_no_warning(broker, clock, warnings):
    """Each call takes two minutes and commits alone, while the others are pending."""

    def handle(*_):
        clock.skip(120)
        time.sleep(0.25)  # ends a projection's batch

    for _ in range(4):
        broker.produce("orders", b"1")
    processor(broker, handle).run(follow=False)
    with Journals.open_sync(broker.bootstrap_servers) as journals:
        journals["carts", "ann"].append([1, 2, 3, 4])
        journals.projection("totals", "carts", handle).run(follow=False)

    assert warnings() == []


def test_record_whose_output_outlasts_the_transaction_is_named_and_the_earlier_ones_commit(broker, caplog):
    def split(record, transaction):
        transaction.send("parts" if record.value() == b"large" else "notes", b"12345")

    for topic in ("parts", "notes"):
        broker.create_topic(topic)
    for value in (b"small", b"large"):
        broker.produce("orders", value)

    with ExitStack() as stack:
        with broker.faults.delay("Produce", 5_000, topic="parts"):
            stack.enter_context(running(processor(broker, split, {"transaction.timeout.ms": 3_000})))
            [warning, *_] = wait_until(
                lambda: [each for each in caplog.messages if "transaction.timeout.ms=3000" in each], timeout_s=120
            )
            assert "offset 1 of orders-0" in warning
            assert len(broker.records("notes")) == 1
        broker.wait_until_consumed("billing", "orders", timeout_s=60)

    assert len(broker.records("parts")) == 1
