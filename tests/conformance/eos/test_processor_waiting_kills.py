"""Workers with timeouts and retry steps start after downtime, and are killed and replaced."""

import sqlite3
import subprocess
import sys
import uuid
from contextlib import ExitStack, closing

import pytest
from confluent_kafka.admin import AdminClient

from exactlog.eos import Processor
from exactlog.testing.clock import MovableClock, RealClock
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.xdist_group("kafka"), pytest.mark.slow, pytest.mark.timeout(900)]

ORDER_COUNT = 200
PAID_COUNT = 150
PARTITIONS = 3
WORKER = """
import sqlite3, sys, time
from exactlog.eos import Processor

address, group, name = sys.argv[1:]

def book(record, transaction):
    order, db = int(record.value()), transaction.db
    if record.topic() == f"{group}-payments":
        time.sleep(0.02)  # the backlog must outlast the kills
        if order % 10 == 0 and record.leader_epoch() is not None:  # only a retry has no epoch
            raise TimeoutError
        db.execute("INSERT INTO paid VALUES (?)", [order])
    else:
        assert time.time() >= record.timestamp()[1] / 1000 + 1
        is_paid = db.execute("SELECT 1 FROM paid WHERE id = ?", [order]).fetchall()
        transaction.send(f"{group}-outcomes", f"{order:03} {'paid' if is_paid else 'cancelled'}")
        db.execute("INSERT INTO decided VALUES (?)", [order])

Processor(
    address,
    group=group,
    name=name,
    topics=[f"{group}-timeouts", f"{group}-payments"],
    handle=book,
    database="sqlite:///shop.db",
    delays_s={f"{group}-timeouts": 1},
    retry_delays_s=[2],
).run()
"""


def test_no_timeout_overtakes_a_payment_or_its_retry_through_kills(bootstrap, judge, tmp_path):
    group = f"shop-{uuid.uuid4().hex}"
    for topic in ("payments", "timeouts", "outcomes"):
        judge.create_topic(f"{group}-{topic}", PARTITIONS)
    judge.fill(f"{group}-payments", [b"%d" % each for each in range(PAID_COUNT)], partitions=PARTITIONS)
    judge.fill(f"{group}-timeouts", [b"%d" % each for each in reversed(range(ORDER_COUNT))], partitions=PARTITIONS)

    with ExitStack() as stack:
        db = stack.enter_context(closing(sqlite3.connect(tmp_path / "shop.db", timeout=60)))
        db.executescript("PRAGMA journal_mode = WAL; CREATE TABLE paid (id); CREATE TABLE decided (id)")

        def rows(table):
            return sorted(each for (each,) in db.execute(f"SELECT id FROM {table}").fetchall())

        def start(name):
            command = [sys.executable, "-c", WORKER, bootstrap, group, name]
            process = stack.enter_context(subprocess.Popen(command, cwd=tmp_path))
            stack.callback(process.kill)
            return process

        workers = {name: start(name) for name in "ab"}
        for name, table, count in [("a", "paid", 20), ("b", "paid", 136), ("a", "decided", 1)]:
            wait_until(lambda table=table, count=count: len(rows(table)) >= count, timeout_s=180)
            assert workers[name].poll() is None
            workers[name].kill()
            workers[name] = start(name)
        wait_until(lambda: len(judge.values(f"{group}-outcomes", partitions=PARTITIONS)) >= ORDER_COUNT, timeout_s=180)

        assert (rows("paid"), rows("decided")) == ([*range(PAID_COUNT)], [*range(ORDER_COUNT)])
    outcomes = [b"%03d %s" % (each, b"paid" if each < PAID_COUNT else b"cancelled") for each in range(ORDER_COUNT)]
    assert judge.values(f"{group}-outcomes", partitions=PARTITIONS) == outcomes
    assert len(judge.values(f"{group}.exactlog-retry-1")) == PAID_COUNT // 10


def test_retry_waits_through_runs_without_follow_and_a_run_without_steps_handles_it_when_due(bootstrap, judge):
    group = judge.create_topic(f"orders-{uuid.uuid4().hex}")
    judge.fill(group, [b"tea"])
    seen = []

    def fail_once(order, _transaction):
        seen.append((order.topic(), order.offset()))
        assert len(seen) > 1

    clock = MovableClock(RealClock())
    for elapsed_s, steps_s, calls in [(0, [3600], 1), (0, [3600], 1), (0, [], 1), (3600, [], 2)]:
        clock.advance_ms(elapsed_s * 1000)
        processor = Processor(
            bootstrap, group=group, topics=[group], handle=fail_once, retry_delays_s=steps_s, clock=clock
        )
        processor.run(follow=False)
        assert seen == [(group, 0)] * calls

    topics = AdminClient({"bootstrap.servers": bootstrap}).list_topics(timeout=60).topics
    assert sorted(each for each in topics if each.startswith(group)) == [group, f"{group}.exactlog-retry-1"]
