"""A FastAPI service that stores each payment webhook once, publishes it through an outbox, and keeps totals from it.

Start a broker with `exactlog dev`, and then the service with `uvicorn webhooks:app`. The variables SHOP_BROKER and
SHOP_DB name the broker and the SQLite file. Repeat this request, and the total at /totals/ada stays 700:

    curl -X POST '127.0.0.1:8000/payments?webhook_id=w1&customer=ada&cents=700'
"""

import asyncio
import os
import sqlite3
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from dataclasses import dataclass

from fastapi import FastAPI, Response

from exactlog.eos import Outbox, Processor, ProcessorTransaction

BROKER = os.environ.get("SHOP_BROKER", "127.0.0.1:9092")
FILE = os.environ.get("SHOP_DB", "shop.db")
TABLES = """
CREATE TABLE IF NOT EXISTS payments (customer TEXT NOT NULL, cents INTEGER NOT NULL);
CREATE TABLE IF NOT EXISTS totals (customer TEXT PRIMARY KEY, cents INTEGER NOT NULL);
"""
ADD_TO_TOTAL = "INSERT INTO totals VALUES (?, ?) ON CONFLICT (customer) DO UPDATE SET cents = cents + excluded.cents"


@dataclass
class Payment:
    customer: str
    cents: int
    paid_at: float


def add_to_total(payment: Payment, transaction: ProcessorTransaction) -> None:
    transaction.db.execute(ADD_TO_TOTAL, [payment.customer, payment.cents])


outbox = Outbox(f"sqlite:///{FILE}", name="shop")
relay = outbox.relay(BROKER)
totals = Processor(BROKER, group="totals", handle={"payments": add_to_total}, database=f"sqlite:///{FILE}")


@asynccontextmanager
async def lifespan(_app: FastAPI) -> AsyncIterator[None]:
    outbox.create_tables()
    with closing(sqlite3.connect(FILE)) as db:
        db.executescript(TABLES)
    tasks = [asyncio.create_task(each.run_async()) for each in (relay, totals)]
    yield
    for task in tasks:
        task.cancel()
    await asyncio.wait(tasks)


app = FastAPI(lifespan=lifespan)


@app.post("/payments")
def pay(webhook_id: str, customer: str, cents: int) -> dict[str, bool]:
    payment = Payment(customer, cents, paid_at=time.time())
    with closing(sqlite3.connect(FILE)) as db, db:
        if is_new := outbox.send(db, "payments", payment, key=customer, id=webhook_id):
            db.execute("INSERT INTO payments VALUES (?, ?)", [customer, cents])
    return {"is_new": is_new}


@app.get("/totals/{customer}")
def total(customer: str) -> int:
    with closing(sqlite3.connect(FILE)) as db:
        return sum(cents for (cents,) in db.execute("SELECT cents FROM totals WHERE customer = ?", [customer]))


@app.get("/livez")
def livez() -> Response:
    return Response(status_code=200 if relay.status().is_healthy and totals.status().is_healthy else 503)
