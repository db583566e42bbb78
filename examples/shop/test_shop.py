import shutil
import sqlite3
import sys
from contextlib import closing
from pathlib import Path

import pytest
import shop

MINUTE_MS = 60_000


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    shop.create_tables()


@pytest.fixture
def broker(exactlog_own_broker):
    create_topics(exactlog_own_broker)
    return exactlog_own_broker


def create_topics(broker):
    for topic in ("orders", "charges", "payments", "timeouts"):
        broker.create_topic(topic)


def order(broker, key):
    broker.produce("orders", shop.Order("tea", at_ms=broker.clock.now_ms()), key=key)


def charge(broker, key, topic="payments"):
    broker.produce(topic, shop.Charge(300, at_ms=broker.clock.now_ms()), key=key)


def outcomes(broker):
    return sorted((each.key.decode(), each.value.decode()) for each in broker.records("outcomes"))


def states():
    with closing(sqlite3.connect("shop.db")) as db:
        return dict(db.execute("SELECT id, state FROM orders"))


def test_unpaid_order_is_cancelled_after_half_an_hour(broker):
    order(broker, "a")
    broker.run(shop.books)

    broker.clock.advance_ms(25 * MINUTE_MS)
    broker.run(shop.books)
    assert outcomes(broker) == []

    broker.clock.advance_ms(5 * MINUTE_MS)
    broker.run(shop.books)
    assert outcomes(broker) == [("a", "cancelled")]


def test_downtime_and_a_refill_decide_by_the_time_of_the_payment(broker):
    broker.run(shop.books)
    shutil.copy("shop.db", "backup.db")
    for key in ("in-time", "late", "never"):
        order(broker, key)
    broker.run(shop.books)
    for key in ("in-time", "late"):
        broker.clock.advance_ms(20 * MINUTE_MS)
        charge(broker, key)
    expected = {"in-time": "paid", "late": "refunded", "never": "cancelled"}

    broker.run(shop.books)
    assert states() == expected

    shutil.copy("backup.db", "shop.db")
    shop.create_books(broker.client_config(), clock=broker.clock).run(follow=False, refill=True)
    assert states() == expected


def test_payment_may_be_handled_before_its_order(broker):
    charge(broker, "a")
    broker.run(shop.books)
    order(broker, "a")
    broker.run(shop.books)

    assert outcomes(broker) == [("a", "paid")]


def test_failed_charge_is_retried_and_delays_no_other_customer(broker, monkeypatch):
    errors = [TimeoutError()]

    def charge_card(*_, **__):
        if errors:
            raise errors.pop()

    monkeypatch.setattr(shop, "charge_card", charge_card)
    for key in "ab":
        charge(broker, key, topic="charges")

    broker.run(shop.payer)
    broker.clock.advance_ms(10_000)
    broker.run(shop.payer)

    assert [each.key for each in broker.records("payments")] == [b"b", b"a"]


def test_each_order_is_decided_once(exactlog_sweep):
    broker = exactlog_sweep.broker
    create_topics(broker)
    charge(broker, "a")
    for key in "ab":
        order(broker, key)

    command = [sys.executable, "-m", "exactlog", "run", "shop:books", "-b", broker.bootstrap_servers]
    env = {"SHOP_TIMEOUT_S": "0.5", "PYTHONPATH": str(Path(shop.__file__).parent)}
    exactlog_sweep.run(command, group="books", topics=["orders", "payments", "timeouts"], env=env)

    assert outcomes(broker) == [("a", "paid"), ("b", "cancelled")]
