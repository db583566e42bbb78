import shutil
import sqlite3
import sys
from contextlib import closing

import pytest
import shop

MINUTE_MS = 60_000


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@pytest.fixture
def broker(exactlog_own_broker):
    create_topics(exactlog_own_broker)
    return exactlog_own_broker


def create_topics(broker):
    for topic in ("orders", "charges", "payments", "timeouts"):
        broker.create_topic(topic)


def run(service, broker, **options):
    service(broker.bootstrap_servers, clock=broker.clock).run(follow=False, **options)


def outcomes(broker):
    return sorted((each.key.decode(), each.value.decode()) for each in broker.records("outcomes"))


def states():
    with closing(sqlite3.connect("shop.db")) as db:
        return dict(db.execute("SELECT id, state FROM orders"))


def test_unpaid_order_is_cancelled_after_half_an_hour(broker):
    broker.produce("orders", "tea", key="a")
    run(shop.books, broker)

    broker.clock.advance_ms(25 * MINUTE_MS)
    run(shop.books, broker)
    assert outcomes(broker) == []

    broker.clock.advance_ms(5 * MINUTE_MS)
    run(shop.books, broker)
    assert outcomes(broker) == [("a", "cancelled")]


def test_downtime_and_a_refill_decide_by_the_time_of_the_payment(broker):
    run(shop.books, broker)
    shutil.copy("shop.db", "backup.db")
    for order in ("in-time", "late", "never"):
        broker.produce("orders", "tea", key=order)
    run(shop.books, broker)
    for order in ("in-time", "late"):
        broker.clock.advance_ms(20 * MINUTE_MS)
        broker.produce("payments", 300, key=order)
    expected = {"in-time": "paid", "late": "refunded", "never": "cancelled"}

    run(shop.books, broker)
    assert states() == expected

    shutil.copy("backup.db", "shop.db")
    run(shop.books, broker, refill=True)
    assert states() == expected


def test_payment_may_be_handled_before_its_order(broker):
    broker.produce("payments", 300, key="a")
    run(shop.books, broker)
    broker.produce("orders", "tea", key="a")
    run(shop.books, broker)

    assert outcomes(broker) == [("a", "paid")]


def test_failed_charge_is_retried_and_delays_no_other_customer(broker, monkeypatch):
    errors = [TimeoutError()]

    def charge_card(*_, **__):
        if errors:
            raise errors.pop()

    monkeypatch.setattr(shop, "charge_card", charge_card)
    for order in "ab":
        broker.produce("charges", 300, key=order)

    run(shop.payer, broker)
    broker.clock.advance_ms(10_000)
    run(shop.payer, broker)

    assert [each.key for each in broker.records("payments")] == [b"b", b"a"]


def test_each_order_is_decided_once(exactlog_sweep):
    broker = exactlog_sweep.broker
    create_topics(broker)
    broker.produce("payments", 300, key="a")
    for order in "ab":
        broker.produce("orders", "tea", key=order)

    command = [sys.executable, shop.__file__, broker.bootstrap_servers, "books"]
    exactlog_sweep.run(command, group="books", topics=["orders", "payments", "timeouts"], env={"SHOP_TIMEOUT_S": "0.5"})

    assert outcomes(broker) == [("a", "paid"), ("b", "cancelled")]
