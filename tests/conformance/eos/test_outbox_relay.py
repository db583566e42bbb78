"""A relay's publishing, its takeovers, and what it reports."""

import asyncio
import signal
import threading
from contextlib import ExitStack, nullcontext
from uuid import uuid4

import pytest
from sqlalchemy import create_engine

from exactlog.eos import ConfigError, FatalError, Outbox, RecordFailedError, RetriableError, StoreAccessError
from exactlog.eos.outbox import rejections, run, tables
from exactlog.eos.outbox.lease import Lease
from exactlog.eos.outbox.marked_log import MarkedLog
from exactlog.eos.runtime.interruptions import RestartNeededError
from exactlog.testing import Cluster
from tests.cluster.support import FAST, values_of
from tests.conformance.eos import outboxes
from tests.conformance.eos.client_adapters import Judge
from tests.conformance.eos.outboxes import MARKS, QUICK, Shop, metric, on_postgres, on_sqlite, values
from tests.contract.permissions.rights import Rights, broker_with
from tests.peers.gate import skip_without_peer
from tests.peers.pgbouncer import pgbouncer
from tests.support.waiting import async_wait_until, wait_until

url, shop, broker, start = outboxes.url, outboxes.shop, outboxes.broker, outboxes.start

NUMBERS = [str(number) for number in range(10)]
RIGHTS = [f"write id {MARKS}", f"read topic {MARKS}", f"write topic {MARKS}", "write topic orders"]


class Crash(BaseException):
    pass


def at_first_batch(monkeypatch, action, *, is_after):
    """Call a function once, before or after the log commits a batch that has rows."""
    commit, pending = MarkedLog.commit, [action]

    def commit_and_act(log, mark, outputs):
        act = pending.pop() if outputs and pending else lambda: None
        if not is_after:
            act()
        offset = commit(log, mark, outputs)
        if is_after:
            act()
        return offset

    monkeypatch.setattr(MarkedLog, "commit", commit_and_act)


def crash():
    raise Crash


@pytest.mark.parametrize(("rows_max", "bytes_max", "batches"), [(10_000, 2**23, 1), (4, 2**23, 3), (10_000, 1, 10)])
def test_rows_are_published_in_order_in_limited_batches(shop, broker, monkeypatch, *, rows_max, bytes_max, batches):
    monkeypatch.setattr(rejections, "BATCH_ROWS_MAX", rows_max)
    monkeypatch.setattr(tables, "BATCH_BYTES_MAX", bytes_max)
    shop.send(*NUMBERS)
    relay = shop.relay(broker)

    relay.run(follow=False)

    assert (values(broker), shop.outbox.backlog().rows, metric(relay, "published_total")) == (NUMBERS, 0, 10)
    assert sum('"numbers":[]' not in mark for mark in values(broker, MARKS)) == batches


def test_record_keeps_its_parts_and_gets_the_partition_of_java_s_client(shop, broker):
    broker.create_topic("wide", 7)
    headers = [("by", b"\xff"), ("by", None), ("é", b"")]
    for key in NUMBERS:
        shop.send(None, b"", topic="wide", key=key, headers=headers)
        broker.produce("wide", "direct", key=key)
    engine = create_engine(shop.url.replace("postgresql:", "postgresql+psycopg:"))

    Outbox(engine, name="shop").relay(broker.bootstrap_servers).run(follow=False)

    engine.dispose()
    for key in NUMBERS:
        records = [each for each in broker.records("wide") if each.key == key.encode()]
        assert [(each.value, list(each.headers)) for each in records[1:]] == [(None, headers), (b"", headers)]
        assert len({each.partition for each in records}) == 1


@on_postgres
def test_row_of_a_late_commit_is_not_skipped(shop, broker, start):
    start(shop.relay(broker))
    with shop.transaction() as slow:
        slow.execute("SET CONSTRAINTS ALL IMMEDIATE")  # so that the row keeps the lower number
        shop.outbox.send(slow, "orders", "slow")
        shop.send("quick")
        values(broker, count=1)

    assert values(broker, count=2) == ["quick", "slow"]


@pytest.mark.parametrize("is_after", [False, True])
def test_batch_is_published_once_after_a_crash_around_its_commit(shop, broker, monkeypatch, is_after):
    at_first_batch(monkeypatch, crash, is_after=is_after)
    shop.send("1", "2")
    with pytest.raises(Crash):
        shop.drain(broker)
    shop.send("3")

    shop.drain(broker)

    assert values(broker) == ["1", "2", "3"]


@pytest.mark.parametrize("is_after", [False, True])
def test_frozen_relay_is_replaced_and_then_stands_by(shop, broker, start, monkeypatch, is_after):
    frozen, thawed = threading.Event(), threading.Event()
    at_first_batch(monkeypatch, lambda: (frozen.set(), thawed.wait(60)), is_after=is_after)
    first, second = (shop.relay(broker, takeover_s=0.5) for _ in range(2))
    shop.send("1", "2")
    start(first)
    assert frozen.wait(60)
    running = start(second)
    shop.send("3")
    wait_until(lambda: shop.outbox.backlog().rows == 0)

    thawed.set()
    second.stop()
    running.result()
    shop.send("4")

    wait_until(lambda: shop.outbox.backlog().rows == 0)
    assert values(broker) == ["1", "2", "3", "4"]
    assert first.status().is_healthy


@on_postgres
def test_relay_that_is_frozen_with_locked_rows_is_replaced(shop, broker, start, monkeypatch):
    def delete_and_freeze(self, numbers):
        delete(self, numbers)
        if numbers and not frozen.is_set():
            frozen.set()
            thawed.wait(60)

    delete, frozen, thawed = tables.OutboxTables.delete, threading.Event(), threading.Event()
    monkeypatch.setattr(tables.OutboxTables, "delete", delete_and_freeze)
    shop.send("1")
    start(shop.relay(broker, takeover_s=0.5))
    assert frozen.wait(60)
    shop.send("2")

    shop.drain(broker)

    thawed.set()
    assert values(broker) == ["1", "2"]


@on_postgres
def test_relay_commits_synchronously_although_the_server_does_not(shop):
    own = tables.OutboxTables(f"{shop.url}?options=-csynchronous_commit%3Doff")
    with own.opened(), Lease(own, name="shop", takeover_s=60).transaction():
        assert own.query("SHOW synchronous_commit") == [("on",)]


def test_former_holder_of_the_lease_cannot_change_the_tables(shop):
    shop.send("1")
    own = tables.OutboxTables(shop.url)
    former, successor = (Lease(own, name="shop", takeover_s=60) for _ in range(2))
    with own.opened():
        assert [each.try_to_take(may_rename=False) for each in (former, successor)] == [True, False]
        former.release()
        assert successor.try_to_take(may_rename=False)

    with pytest.raises(RestartNeededError), own.opened(), former.transaction():
        own.delete([own.last_number()])

    assert shop.outbox.backlog().rows == 1


@on_sqlite
def test_lease_from_the_future_does_not_block_a_relay(shop, broker):
    shop.drain(broker)
    lease = "'$.lease_ms', 10000, '$.renewed_ms', 9000000000000"
    shop.execute(f"UPDATE exactlog_outbox_state SET value = json_set(value, {lease})")
    shop.send("1")

    shop.drain(broker)

    assert values(broker) == ["1"]


@on_sqlite
def test_relay_that_cannot_reach_the_broker_reports_it_and_leaves_the_lease(shop, broker, start):
    with broker.faults.drop("InitProducerId", client_id="cut-off"):
        shop.send("1")
        cut_off = shop.relay(broker, {"client.id": "cut-off", "transaction.timeout.ms": 1_000}, takeover_s=3_600)
        start(cut_off)
        wait_until(lambda: "the broker" in (cut_off.status().waiting_for or ""))
        assert cut_off.status().is_healthy
        assert metric(cut_off, "failing") == 1
        assert metric(cut_off, "oldest_seconds") > 0

        start(shop.relay(broker, takeover_s=1))

        assert values(broker, count=1) == ["1"]


@on_sqlite
def test_single_pass_fails_in_a_lasting_outage(shop, broker, monkeypatch):
    monkeypatch.setattr(run, "OUTAGE_S_MAX", 0)
    relay = shop.relay(broker, {"transaction.timeout.ms": 1_000})
    with broker.faults.drop("InitProducerId"), pytest.raises(RetriableError) as caught:
        relay.run(follow=False)

    assert (relay.status().error, relay.status().is_healthy, metric(relay, "failing")) == (caught.value, False, 1)


@on_sqlite
def test_single_pass_beside_a_running_relay_returns_when_that_has_published(shop, broker, start):
    start(shop.relay(broker, takeover_s=3))
    values(broker, MARKS, 1)
    shop.send("1")

    shop.drain(broker)

    assert values(broker) == ["1"]


@on_postgres
def test_relay_continues_after_a_crash_of_the_database(shop, broker, start, postgresql):
    relay = shop.relay(broker, takeover_s=1)
    start(relay)
    shop.send("1")
    values(broker, count=1)
    postgresql.stop()
    wait_until(lambda: relay.status().waiting_for)
    postgresql.start()
    shop.send("2")

    wait_until(lambda: shop.outbox.backlog().rows == 0 and relay.status().waiting_for is None)
    assert values(broker) == ["1", "2"]


@on_postgres
def test_two_relays_work_behind_pgbouncer(shop, broker, start, postgresql, tmp_path):
    with ExitStack() as stack:
        with skip_without_peer():
            pooled = Shop(stack.enter_context(pgbouncer(postgresql, shop.url.rpartition("/")[2], tmp_path)))
        for relay in (pooled.relay(broker, takeover_s=1), pooled.relay(broker, takeover_s=1)):
            stack.callback(start(relay).result)
            stack.callback(relay.stop)
        for count, number in enumerate(NUMBERS, 1):
            pooled.send(number, id=number)
            values(broker, count=count)

    assert values(broker) == NUMBERS


@on_sqlite
@pytest.mark.slow
def test_relay_continues_through_a_failover_of_the_broker(shop, start, monkeypatch):
    with Cluster(config=FAST) as cluster:
        cluster.wait_in_sync()
        at_first_batch(monkeypatch, lambda: cluster.kill(cluster.leader), is_after=True)
        monkeypatch.setattr(rejections, "BATCH_ROWS_MAX", 3)
        shop.send(*NUMBERS)
        relay = shop.relay(cluster)
        running = start(relay)

        wait_until(lambda: shop.outbox.backlog().rows == 0)

        relay.stop()
        running.result()
        assert values_of(cluster.bootstrap_servers, "orders") == [each.encode() for each in NUMBERS]


@on_sqlite
def test_sigterm_finishes_the_batch_and_frees_the_lease(shop, broker, monkeypatch):
    at_first_batch(monkeypatch, lambda: signal.raise_signal(signal.SIGTERM), is_after=False)
    shop.send("1")
    shop.relay(broker, takeover_s=3_600).run()
    assert shop.outbox.backlog().rows == 0
    shop.send("2")

    shop.drain(broker)

    assert values(broker) == ["1", "2"]


@on_sqlite
async def test_task_publishes_until_it_is_cancelled(shop, broker):
    relay = shop.relay(broker)
    task = asyncio.create_task(relay.run_async())
    shop.send("1")
    await async_wait_until(lambda: metric(relay, "published_total") == 1)
    with pytest.raises(ConfigError, match="already running"):
        await relay.run_async()

    task.cancel()

    with pytest.raises(asyncio.CancelledError):
        await task
    assert not relay.status().is_running


def test_relay_deletes_only_expired_ids(shop, broker, start, monkeypatch):
    monkeypatch.setattr(tables, "_PURGED_IDS_MAX", 2)
    for number in NUMBERS[:5]:
        Shop(shop.url, keep_ids_s=0.001).send("", id=number)
    shop.send("", id="kept")
    shop.execute("UPDATE exactlog_outbox_ids SET expires_ms = expires_ms - 1000")

    start(shop.relay(broker, takeover_s=0.6))

    wait_until(lambda: shop.execute("SELECT count(*) FROM exactlog_outbox_ids") == [(1,)])
    assert shop.send("", id="kept") == [False]


def test_missing_tables_are_an_error(url, broker):
    with pytest.raises(StoreAccessError, match="lacks"):
        Shop(url).drain(broker)


@on_postgres
@pytest.mark.parametrize(
    ("change", "message"),
    [
        ("ALTER TABLE exactlog_outbox DISABLE TRIGGER exactlog_outbox_renumber", "trigger"),
        ("ALTER TABLE exactlog_outbox ENABLE ROW LEVEL SECURITY", "row-level"),
        ("REVOKE DELETE ON exactlog_outbox FROM PUBLIC", "permission denied"),
        ("CREATE RULE keep AS ON DELETE TO exactlog_outbox DO INSTEAD NOTHING", "has kept"),
    ],
)
def test_role_without_ddl_rights_works_until_it_could_miss_or_repeat_a_row(shop, broker, postgresql, change, message):
    name = shop.url.rpartition("/")[2]
    shop.execute(f"CREATE ROLE {name} LOGIN PASSWORD 'secret'")
    shop.execute("GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA public TO PUBLIC")
    limited = Shop(postgresql.url(name, user=name, password="secret"))
    limited.outbox.create_tables()
    limited.send("1", id=1)
    limited.drain(broker)
    shop.send("2")
    shop.execute(change)

    for _ in range(2):
        with pytest.raises(StoreAccessError, match=message):
            limited.drain(broker)

    assert values(broker) in (["1"], ["1", "2"])


@on_sqlite
def test_mark_topic_that_can_expire_is_rejected(shop, broker):
    broker.create_topic(MARKS, config={"retention.ms": 86_400_000})
    with pytest.raises(ConfigError, match="retention"):
        shop.drain(broker)

    outboxes.alter(broker, MARKS, {"retention.ms": "-1"})
    shop.drain(broker)


@on_sqlite
def test_second_name_for_the_same_tables_is_rejected_unless_it_is_a_rename(shop, broker):
    shop.drain(broker)
    renamed = Shop(shop.url, name="store")
    with pytest.raises(ConfigError, match="has the name shop"):
        renamed.drain(broker)

    renamed.drain(broker, accept_loss=True)
    renamed.drain(broker)


@on_sqlite
@pytest.mark.parametrize("missing", [None, *RIGHTS[:3]])
def test_relay_needs_only_its_documented_rights_and_blames_no_row_for_them(shop, missing):
    rights = Rights()
    with broker_with(rights) as broker:
        broker.create_topic("orders")
        shop.drain(broker)
        rights.grant([each for each in RIGHTS if each != missing])
        shop.send("1")
        relay = shop.outbox.relay(broker.client_config("alice") | QUICK)

        with pytest.raises(FatalError) if missing else nullcontext():
            relay.run(follow=False)

        assert (values(broker), shop.outbox.backlog().rejected) == ([] if missing else ["1"], [])


@pytest.mark.peer
def test_apache_kafka_gets_each_row_once_and_holds_back_a_rejected_one(shop, apache_kafka, monkeypatch):
    address, name = apache_kafka.bootstrap_servers, uuid4().hex
    shop, topic = Shop(shop.url, name=name), Judge(address).create_topic(name, max_message_bytes=2_000)
    monkeypatch.setattr(rejections, "BATCH_ROWS_MAX", 3)
    at_first_batch(monkeypatch, crash, is_after=True)
    shop.send(*NUMBERS, topic=topic)
    shop.send("x" * 3_000, "held", topic=topic, key="large")
    with pytest.raises(Crash):
        shop.outbox.relay(address).run()

    with pytest.raises(RecordFailedError):
        shop.outbox.relay(address).run(follow=False)

    assert (values_of(address, topic), shop.outbox.backlog().rows) == ([each.encode() for each in NUMBERS], 2)


@on_sqlite
def test_wrong_password_stops_the_relay(shop):
    with broker_with(Rights()) as broker, pytest.raises(FatalError, match=r"(?i)authentication"):
        shop.relay(broker, {"sasl.password": "wrong"}).run()
