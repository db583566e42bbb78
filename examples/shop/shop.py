"""A shop that cancels an order if it is not paid within 30 minutes, and retries a failed charge later.

The checkout writes each order to `orders`, and a request to `charges` when its customer pays. Both have the order's id
as their key. Create those topics, `payments` and `timeouts`. Then start the two services, with
`python shop.py HOST:PORT books` and `python shop.py HOST:PORT pay`. Run the tests with `pytest` in this directory.
"""

import logging
import os
import sqlite3
import sys
from contextlib import closing
from typing import TYPE_CHECKING

from confluent_kafka import Message

from exactlog.eos import Processor, ProcessorTransaction

if TYPE_CHECKING:
    from exactlog.testing import MovableClock

TIMEOUT_S = float(os.environ.get("SHOP_TIMEOUT_S", "1800"))
RETRY_DELAYS_S = [float(each) for each in os.environ.get("SHOP_RETRY_DELAYS_S", "10,60,600").split(",")]
CREATE_ORDERS = "CREATE TABLE IF NOT EXISTS orders (id TEXT PRIMARY KEY, state TEXT, deadline INTEGER, paid_at INTEGER)"


def book(record: Message, transaction: ProcessorTransaction) -> None:
    """Apply an order, its payment or its timeout. After downtime, the payment can come before the order."""
    order, at, db = record.key().decode(), record.timestamp()[1], transaction.db
    row = db.execute("SELECT state, deadline, paid_at FROM orders WHERE id = ?", [order]).fetchone()
    state, deadline, paid_at = before = row or ("open", None, None)
    if record.topic() == "orders":
        deadline = at + TIMEOUT_S * 1000
        transaction.send("timeouts", key=order)
    elif record.topic() == "payments":
        paid_at = at
    elif state == "open":
        state = "cancelled"
    # A late payment can also come before the timeout, so its timestamp decides. A refill then decides the same.
    if deadline and paid_at and state != "paid":
        state = "paid" if state == "open" and paid_at <= deadline else "refunded"
    db.execute("REPLACE INTO orders VALUES (?, ?, ?, ?)", [order, state, deadline, paid_at])
    if state != before[0]:
        transaction.send("outcomes", state, key=order)


def charge_card(cents: int, *, idempotency_key: bytes) -> None:
    """Stands for the payment provider, which must ignore a key that it has already charged."""
    logging.getLogger("provider").info("Charged %d cents for %r.", cents, idempotency_key)


def pay(charge: Message, transaction: ProcessorTransaction) -> None:
    charge_card(int(charge.value()), idempotency_key=charge.key())
    transaction.send("payments", charge.value(), key=charge.key())


def books(broker: str, *, clock: "MovableClock | None" = None) -> Processor:
    with closing(sqlite3.connect("shop.db")) as setup:
        setup.execute(CREATE_ORDERS)
    return Processor(
        broker,
        group="books",
        topics=["orders", "payments", "timeouts"],
        delays_s={"timeouts": TIMEOUT_S},
        handle=book,
        database="sqlite:///shop.db",
        clock=clock,
    )


def payer(broker: str, *, clock: "MovableClock | None" = None) -> Processor:
    return Processor(
        broker,
        group="pay",
        topics=["charges"],
        retry_delays_s=RETRY_DELAYS_S,
        handle=pay,
        dead_letter_topic="pay.failed",
        clock=clock,
    )


if __name__ == "__main__":
    {"books": books, "pay": payer}[sys.argv[2]](sys.argv[1]).run()
