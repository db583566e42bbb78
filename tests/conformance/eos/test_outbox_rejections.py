"""Rows that their topics reject."""

import os

import pytest

from exactlog.eos import RecordFailedError
from exactlog.eos.outbox import rejections, row_search
from exactlog.eos.outbox.marked_log import MarkedLog
from exactlog.eos.outbox.tables import OutboxTables
from exactlog.eos.runtime.admin import TopicAdmin
from exactlog.testing import Broker
from tests.conformance.eos import outboxes
from tests.conformance.eos.outboxes import MARKS, QUICK, alter, metric, on_postgres, on_sqlite, values
from tests.contract.permissions.rights import Rights, broker_with
from tests.support.waiting import wait_until

url, shop, broker, start = outboxes.url, outboxes.shop, outboxes.broker, outboxes.start

LARGE = "x" * 3_000


def drain_the_rest(relay):
    with pytest.raises(RecordFailedError) as caught:
        relay.run(follow=False)
    return caught.value.topic


def test_large_row_holds_back_only_its_key_and_follows_after_a_repair(shop, broker, start, monkeypatch):
    monkeypatch.setattr(rejections, "RETRY_S", 0.1)
    broker.create_topic("other")
    shop.send("before", LARGE, "after")
    shop.send("free", key="j")
    shop.send("keyless", key=None)
    shop.send("elsewhere", topic="other")
    relay = shop.relay(broker, takeover_s=1)
    start(relay)
    wait_until(lambda: metric(relay, "rejected_rows") == 1 and shop.outbox.backlog().rows == 2)
    [rejected] = shop.outbox.backlog().rejected

    assert (values(broker), values(broker, "other")) == (["before", "free", "keyless"], ["elsewhere"])
    assert (rejected.topic, rejected.key, "max.message.bytes" in rejected.problem) == ("orders", b"k", True)
    assert f"row {rejected.number}" in relay.status().waiting_for

    alter(broker, "orders", {"max.message.bytes": "5000"})

    assert values(broker, count=5)[3:] == [LARGE, "after"]
    wait_until(lambda: metric(relay, "failing") == metric(relay, "oldest_seconds") == 0)


def test_discard_deletes_only_a_rejected_row_and_releases_its_key(shop, broker):
    shop.send(LARGE, "after")
    assert drain_the_rest(shop.relay(broker)) == "orders"
    [rejected] = shop.outbox.backlog().rejected

    assert [shop.outbox.discard(rejected.number + step) for step in (1, 0, 0)] == [False, True, False]

    shop.drain(broker)
    assert values(broker) == ["after"]


def test_missing_topic_holds_back_all_its_rows_until_it_exists(shop, broker):
    for key in ("a", None, "b"):
        shop.send(str(key), topic="late", key=key)
    shop.send("free")
    assert drain_the_rest(shop.relay(broker, {"topic.metadata.propagation.max.ms": 100})) == "late"
    assert (values(broker), len(shop.outbox.backlog().rejected)) == (["free"], 1)

    broker.create_topic("late")
    shop.drain(broker)

    assert values(broker, "late") == ["a", "None", "b"]


def test_rejected_rows_without_a_key_hold_back_nothing(shop, broker):
    broker.create_topic("state", config={"cleanup.policy": "compact"})
    shop.send(*"12345", topic="state", key=None)
    shop.send("free", topic="state")
    drain_the_rest(shop.relay(broker))
    assert (values(broker, "state"), len(shop.outbox.backlog().rejected)) == (["free"], 5)

    alter(broker, "state", {"cleanup.policy": "delete"})
    shop.drain(broker)

    assert values(broker, "state") == ["free", *"12345"]


@on_sqlite
def test_small_rows_fit_a_topic_whose_limit_their_batch_exceeds(shop, broker):
    rows = [os.urandom(300).hex() for _ in range(20)]
    shop.send(*rows)

    shop.drain(broker)

    assert values(broker) == rows


@on_sqlite
@pytest.mark.parametrize("right", ["write", "read", None])
def test_rejection_that_only_the_broker_knows_holds_back_only_its_row_or_topic(shop, right):
    """The user cannot read the settings of the topic, and may lack the right to write or to see it."""
    rights = Rights()
    with broker_with(rights) as broker:
        broker.create_topic("orders")
        broker.create_topic("files", config={"max.message.bytes": 2_000})
        granted = [f"write id {MARKS}", f"all topic {MARKS}", "write topic orders"]
        rights.grant([*granted, *([f"{right} topic files"] if right else [])])
        shop.send("1", "2")
        shop.send(LARGE, "held", topic="files")
        shop.send("other key", topic="files", key="j")
        shop.send("3")

        assert drain_the_rest(shop.outbox.relay(broker.client_config("alice") | QUICK)) == "files"

        assert values(broker) == ["1", "2", "3"]
        assert values(broker, "files") == (["other key"] if right == "write" else [])
        assert [each.key for each in shop.outbox.backlog().rejected] == [b"k"]


def count_calls(monkeypatch, owner, name):
    calls, method = [], getattr(owner, name)
    monkeypatch.setattr(owner, name, lambda *args, **options: (calls.append(1), method(*args, **options))[1])
    return calls


@pytest.fixture
def validating():
    """A broker whose topic `invoices` accepts only records without a value, because no schema is registered."""
    with Broker(registry=True) as broker:
        broker.create_topic("invoices", 3, {"confluent.value.schema.validation": True})
        broker.create_topic("orders")
        yield broker


@on_sqlite
def test_many_rows_that_the_broker_rejects_take_few_producers(shop, validating, monkeypatch):
    monkeypatch.setattr(row_search, "RUN_S", 600)
    turns = count_calls(monkeypatch, MarkedLog, "open")
    with shop.transaction() as db:
        for number in range(80):
            shop.outbox.send(db, "invoices", "bad" if number % 2 else None, key=str(number))
    shop.send("free")

    drain_the_rest(shop.relay(validating))

    assert sorted(int(each.key) for each in validating.records("invoices")) == list(range(0, 80, 2))
    assert [int(each.key) for each in shop.outbox.backlog().rejected] == list(range(1, 80, 2))
    assert (values(validating), len(turns)) == (["free"], 3)

    drain_the_rest(shop.relay(validating))
    alter(validating, "invoices", {"confluent.value.schema.validation": "false"})
    shop.drain(validating)

    assert len(validating.records("invoices")) == 80


@on_sqlite
def test_unfinished_search_lets_other_keys_pass_and_keeps_the_order_of_its_own(shop, validating, monkeypatch):
    monkeypatch.setattr(row_search, "RUN_S", 0)
    for key in "ab":
        shop.send("bad", topic="invoices", key=key)
    shop.send("after its invoice", key="b")
    shop.send("free")

    drain_the_rest(shop.relay(validating))

    assert values(validating) == ["free", "after its invoice"]


@on_sqlite
def test_search_for_compressed_rows_that_are_too_large_clears_other_topics_first(shop, broker, monkeypatch):
    broker.create_topic("other")
    monkeypatch.setattr(row_search, "RUN_S", 0)
    shop.send(*[os.urandom(3_000) if number % 2 else "good" for number in range(8)], key=None)
    shop.send("free", topic="other")

    drain_the_rest(shop.relay(broker, {"compression.type": "gzip"}))

    assert (values(broker), values(broker, "other")) == (["good"] * 4, ["free"])
    assert len(shop.outbox.backlog().rejected) == 4
    assert broker.records("other")[0].timestamp_ms < broker.records("orders")[0].timestamp_ms


@on_sqlite
def test_many_large_rows_share_the_lookup_of_their_topic(shop, broker, monkeypatch):
    lookups = count_calls(monkeypatch, TopicAdmin, "configs")
    shop.send(*[LARGE] * 300, "free", key=None)

    drain_the_rest(shop.relay(broker))

    assert (values(broker), len(shop.outbox.backlog().rejected)) == (["free"], 300)
    assert len(lookups) < 100


@on_postgres
def test_filter_of_held_rows_is_hashed_on_a_table_without_statistics(shop):
    shop.execute("ALTER TABLE exactlog_outbox SET (autovacuum_enabled = off), DISABLE TRIGGER USER")
    shop.execute(
        "INSERT INTO exactlog_outbox (created_ms, topic, key, problem, holds_topic) "
        "SELECT 0, 'orders', int4send(n), CASE n WHEN 1 THEN 'large' END, 0 FROM generate_series(1, 20000) AS n"
    )
    condition = OutboxTables(shop.url)._sendable()
    with shop.transaction() as db:
        db.execute("SET work_mem = 64")
        plan = str(db.execute(f"EXPLAIN SELECT number FROM exactlog_outbox WHERE {condition}").fetchall())

    assert plan.count("hashed SubPlan") == 2
