"""A shop that cancels an order if it is not paid within 30 minutes, and retries a failed charge later.

The checkout writes each order to `orders`, and a request to `charges` when its customer pays. Both have the order's id
as their key. Create those topics, `payments` and `timeouts`, and the table with `python shop.py`. Then start both
services with `exactlog run shop`. Run the tests with `pytest` in this directory.
"""

import logging
import os
import sqlite3
from contextlib import closing
from dataclasses import dataclass
from typing import Any

from exactlog.eos import Processor, ProcessorTransaction

TIMEOUT_S = float(os.environ.get("SHOP_TIMEOUT_S", "1800"))
RETRY_DELAYS_S = [float(each) for each in os.environ.get("SHOP_RETRY_DELAYS_S", "10,60,600").split(",")]
CREATE_ORDERS = "CREATE TABLE IF NOT EXISTS orders (id TEXT PRIMARY KEY, state TEXT, deadline INTEGER, paid_at INTEGER)"


@dataclass
class Order:
    item: str
    at_ms: int


@dataclass
class Charge:
    cents: int
    at_ms: int


def place(order: Order, transaction: ProcessorTransaction) -> None:
    transaction.send("timeouts", key=transaction.record.key())
    book(transaction, deadline=order.at_ms + round(TIMEOUT_S * 1000))


def settle(payment: Charge, transaction: ProcessorTransaction) -> None:
    book(transaction, paid_at=payment.at_ms)


def expire(_timeout: object, transaction: ProcessorTransaction) -> None:
    book(transaction, is_expired=True)


def book(transaction: ProcessorTransaction, *, deadline: int = 0, paid_at: int = 0, is_expired: bool = False) -> None:
    """Add a fact to an order. After downtime, the payment can come before the order."""
    order, db = (transaction.record.key() or b"").decode(), transaction.db
    row = db.execute("SELECT state, deadline, paid_at FROM orders WHERE id = ?", [order]).fetchone() or ("open", 0, 0)
    state, deadline, paid_at = row[0], deadline or row[1], paid_at or row[2]
    # A late payment can also come before the timeout, so its own time decides. A refill then decides the same.
    if deadline and paid_at:
        state = "paid" if paid_at <= deadline else "refunded"
    elif is_expired:
        state = "cancelled"
    db.execute("REPLACE INTO orders VALUES (?, ?, ?, ?)", [order, state, deadline, paid_at])
    if state != row[0]:
        transaction.send("outcomes", state, key=order)


def charge_card(cents: int, *, idempotency_key: bytes | None) -> None:
    """Stands for the payment provider, which must ignore a key that it has already charged."""
    logging.getLogger("provider").info("Charged %d cents for %r.", cents, idempotency_key)


def pay(charge: Charge, transaction: ProcessorTransaction) -> None:
    charge_card(charge.cents, idempotency_key=transaction.record.key())
    transaction.send("payments", charge, key=transaction.record.key())


def create_tables() -> None:
    with closing(sqlite3.connect("shop.db")) as setup:
        setup.execute(CREATE_ORDERS)


def create_books(config: dict[str, Any] | None = None, **options: Any) -> Processor:  # noqa: ANN401  passed on
    return Processor(
        config,
        group="books",
        handle={"orders": place, "payments": settle, "timeouts": expire},
        delays_s={"timeouts": TIMEOUT_S},
        database="sqlite:///shop.db",
        **options,
    )


books = create_books()
payer = Processor(group="pay", handle={"charges": pay}, retry_delays_s=RETRY_DELAYS_S, dead_letter_topic="pay.failed")

if __name__ == "__main__":
    create_tables()
