"""A small bank as a FastAPI service. Each account is an event journal, and workers keep two SQLAlchemy views.

    python examples/bank.py migrate        create or upgrade the views' tables with Alembic
    python examples/bank.py serve PORT     serve the API on 127.0.0.1; open /docs to try it
    python examples/bank.py worker         replicate, settle payments and update the views, until SIGTERM or Ctrl-C
    python examples/bank.py rebuild        build the views again from the events

It needs `exactlog serve`, and `pip install fastapi uvicorn sqlalchemy alembic`. Run any number of servers and workers.
The variables BANK_LOG, BANK_TOPIC, BANK_STORE and BANK_VIEWS replace the defaults below. A POST with the header
Idempotency-Key, such as a random UUID, is safe to repeat. After you change a view's columns, run:

    alembic -c examples/bank_migrations/alembic.ini revision --autogenerate -m MESSAGE
"""
# ruff: noqa: INP001  a standalone script

import asyncio
import os
import signal
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated
from uuid import NAMESPACE_URL, UUID, uuid4, uuid5

import alembic.command
import alembic.config
import uvicorn
from fastapi import Body, Depends, FastAPI, Header, HTTPException, Request, Response
from fastapi.responses import JSONResponse
from sqlalchemy import BigInteger, Connection, create_engine, delete, select
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

from exactlog.journal import (
    Appended,
    Conflict,
    EventIdReused,
    Journals,
    NotYetReplicated,
    Projection,
    ProjectionTransaction,
    Retriable,
    SubscribedEvent,
    positions_table,
)

LOG = os.environ.get("BANK_LOG", "kafka://127.0.0.1:9092")
TOPIC = os.environ.get("BANK_TOPIC", "accounts")
STORE = os.environ.get("BANK_STORE", "sqlite:///bank-store.db")
engine = create_engine(os.environ.get("BANK_VIEWS", "sqlite:///bank-views.db"))

TRANSFER_ATTEMPTS = 50

# --- events and the entity --------------------------------------------------------------------------------------------


@dataclass
class Opened:
    """The name is personal data, so the account's id is a UUID."""

    name: str


@dataclass
class Deposited:
    """The first revision stored euros."""

    __revision__ = 2
    __upcasters__ = {1: lambda old: {"cents": old["euros"] * 100}}  # noqa: RUF012

    cents: int


@dataclass
class Withdrawn:
    cents: int


@dataclass
class FeeCharged:
    cents: int
    reason: str


@dataclass
class PaymentSent:
    cents: int
    payee: str


@dataclass
class PaymentSettled:
    """`refund` is the whole amount if the payee has no account, and otherwise 0."""

    refund: int


@dataclass
class Account:
    is_open: bool = False
    cents: int = 0


EVENTS = [Opened, PaymentSent, PaymentSettled, Deposited, Withdrawn, FeeCharged]


def change_of(event: object) -> int:
    """Return what an event adds to the balance. An event of a newer release fails, so that it is never left out."""
    match event:
        case Opened():
            return 0
        case Deposited(cents) | PaymentSettled(cents):
            return cents
        case Withdrawn(cents) | FeeCharged(cents) | PaymentSent(cents):
            return -cents
    raise TypeError("the account has an event that this release does not know")


def evolve(account: Account, event: object) -> Account:
    return Account(is_open=True, cents=account.cents + change_of(event))


def require(account: Account, *, cents: int = 0) -> None:
    if not account.is_open:
        raise HTTPException(404, "there is no such account")
    if account.cents < cents:
        raise HTTPException(409, "the balance is too low")


# --- views ------------------------------------------------------------------------------------------------------------


class View(DeclarativeBase):
    account: Mapped[str] = mapped_column(primary_key=True, sort_order=-1)
    cents: Mapped[int] = mapped_column(BigInteger)

    @classmethod
    def reset(cls, db: Connection) -> None:
        """Empty the view. Its table belongs to the migrations."""
        db.execute(delete(cls))

    @classmethod
    def forget(cls, event: SubscribedEvent, db: Connection) -> None:
        """Remove an erased account. The bank only erases whole journals."""
        db.execute(delete(cls).where(cls.account == event.key_id))


class Balance(View):
    __tablename__ = "balances"

    name: Mapped[str]

    @classmethod
    def handle(cls, event: SubscribedEvent, db: Connection) -> None:
        """Apply an event. Repeating it would give a wrong balance, which the projection rules out."""
        with Session(db) as session, session.begin():
            if isinstance(event.record.event, Opened):
                session.add(cls(account=event.key_id, name=event.record.event.name, cents=0))
            else:
                session.get_one(cls, event.key_id).cents += change_of(event.record.event)


class StatementLine(View):
    __tablename__ = "statements"

    number: Mapped[int] = mapped_column(primary_key=True)

    @classmethod
    def handle(cls, event: SubscribedEvent, db: Connection) -> None:
        if cents := change_of(event.record.event):
            with Session(db) as session, session.begin():
                session.add(cls(account=event.key_id, number=event.record.seq_nr, cents=cents))


positions_table(View.metadata)  # or the next generated migration would drop the projections' positions


def projections_of(journals: Journals) -> list[Projection]:
    return [
        journals.projection(
            view.__tablename__, TOPIC, view.handle, database=engine, reset=view.reset, forget=view.forget, types=EVENTS
        )
        for view in (Balance, StatementLine)
    ]


# --- the saga ---------------------------------------------------------------------------------------------------------


def saga_of(journals: Journals) -> Projection:
    """Complete each payment: credit the payee, or else refund the payer."""

    async def settle(event: SubscribedEvent, transaction: ProjectionTransaction) -> None:
        payment = event.record.event
        assert isinstance(payment, PaymentSent)  # the only type that the projection selects
        # The projection alone settles a payment once. The key also covers a copied topic, which is read again.
        key = f"settle {event.key_id} {event.record.seq_nr}"

        def credit(payee: Account) -> list[Deposited]:
            return [Deposited(payment.cents)] if payee.is_open else []

        async def decide(payer: Account) -> list[PaymentSettled]:
            payee = await transaction.update(journals[TOPIC, payment.payee], Account, evolve, credit)
            refund = 0 if payee.events else payment.cents
            return [PaymentSettled(refund)] if payer.is_open else []

        await transaction.update(journals[TOPIC, event.key_id], Account, evolve, decide, idempotency_key=key)

    return journals.projection(f"payments-{TOPIC}", TOPIC, settle, types=[PaymentSent])


# --- the API ----------------------------------------------------------------------------------------------------------


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    async with Journals.open(LOG, store=STORE, events=[*EVENTS, Account]) as journals:
        app.state.journals = journals
        app.state.projections = projections_of(journals)
        yield


app = FastAPI(title="Bank", lifespan=lifespan)
Cents = Annotated[int, Body(gt=0, le=10**12)]
Text = Annotated[str, Body(max_length=200, pattern=r"^[^\x00]+$")]  # PostgreSQL cannot store NUL
AccountId = Annotated[UUID, Body()]


@app.exception_handler(Retriable)
async def ask_for_a_retry(_request: Request, error: Retriable) -> Response:
    """A killed worker's transaction can block its accounts until another worker has taken over."""
    return JSONResponse({"detail": f"{error}; retry with the same Idempotency-Key"}, 503, {"Retry-After": "1"})


@app.exception_handler(EventIdReused)
async def reject_reused_key(_request: Request, _error: EventIdReused) -> Response:
    return JSONResponse({"detail": "this Idempotency-Key belongs to another transfer"}, 422)


def request_key(idempotency_key: Annotated[str | None, Header(max_length=200)] = None) -> str:
    """Return the client's key. A request without one is a new command."""
    return idempotency_key or str(uuid4())


Key = Annotated[str, Depends(request_key)]


async def wait_for_views(response: Response, *writes: Appended | None) -> None:
    """Let the client's next request see these writes. They are stored even if the views lag, which gives a 202."""
    try:
        for projection in app.state.projections:
            for written in writes:
                await projection.wait_for(written, timeout_s=5)
    except NotYetReplicated:
        response.status_code = 202


@app.post("/accounts")
async def open_account(name: Text, cents: Cents, key: Key, response: Response) -> UUID:
    account = uuid5(NAMESPACE_URL, key)  # a key belongs to one journal, so a retry must choose the same one
    entity = await app.state.journals[TOPIC, account].update(
        Account, evolve, lambda _: [Opened(name), Deposited(cents)], idempotency_key=f"open {key}"
    )
    await wait_for_views(response, entity.appended)
    return account


@app.post("/accounts/{account}/fees")
async def charge_fee(account: UUID, cents: Cents, reason: Text, key: Key, response: Response) -> None:
    def decide(state: Account) -> list[FeeCharged]:
        require(state, cents=cents)
        return [FeeCharged(cents, reason)]

    entity = await app.state.journals[TOPIC, account].update(
        Account, evolve, decide, idempotency_key=f"fee {key}", snapshot_every=100
    )
    await wait_for_views(response, entity.appended)


@app.post("/payments", status_code=202)
async def pay(payer: AccountId, payee: AccountId, cents: Cents, key: Key) -> int:
    """Debit the payer, and return the balance after that. The saga does the rest."""

    def decide(state: Account) -> list[PaymentSent]:
        require(state, cents=cents)
        return [PaymentSent(cents, str(payee))]

    if payer == payee:
        raise HTTPException(422, "an account cannot pay itself")
    entity = await app.state.journals[TOPIC, payer].update(Account, evolve, decide, idempotency_key=f"pay {key}")
    return entity.state.cents


@app.post("/transfers")
async def transfer(payer: AccountId, payee: AccountId, cents: Cents, key: Key, response: Response) -> None:
    """Move money. Both sides commit together, and only if neither account has changed since it was loaded."""

    def withdraw(state: Account) -> list[Withdrawn]:
        require(state, cents=cents)
        return [Withdrawn(cents)]

    def deposit(state: Account) -> list[Deposited]:
        require(state)
        return [Deposited(cents)]

    journals = app.state.journals
    command = f"{payer} {key}"  # two payers may send the same key to one payee
    for _ in range(TRANSFER_ATTEMPTS):
        with suppress(Conflict):
            async with journals.transaction(idempotency_key=command) as transaction:
                source = await transaction.update(journals[TOPIC, payer], Account, evolve, withdraw)
                target = await transaction.update(journals[TOPIC, payee], Account, evolve, deposit)
            await wait_for_views(response, source.appended, target.appended)
            return
    raise HTTPException(503, "the accounts are busy, and nothing was transferred")


@app.get("/accounts/{account}")
def show_account(account: UUID) -> dict[str, object]:
    with Session(engine) as session:
        balance = session.get(Balance, str(account))
        if balance is None:
            raise HTTPException(404, "there is no such account")
        lines = select(StatementLine.cents).filter_by(account=str(account)).order_by(StatementLine.number)
        return {"name": balance.name, "cents": balance.cents, "statement": list(session.scalars(lines))}


@app.delete("/accounts/{account}", status_code=202)
async def erase_account(account: UUID) -> None:
    """Remove an account's events from the log and the store. The workers then remove its rows."""
    await app.state.journals[TOPIC, account].erase()


# --- commands ---------------------------------------------------------------------------------------------------------


async def work() -> None:
    """Share the partitions with the other workers. If a projection fails, the process ends."""

    def stop() -> None:
        for projection in projections:
            projection.stop()

    async with Journals.open(LOG, store=STORE, events=[*EVENTS, Account], replicate=[TOPIC]) as journals:
        projections = [*projections_of(journals), saga_of(journals)]
        for number in (signal.SIGTERM, signal.SIGINT):
            asyncio.get_running_loop().add_signal_handler(number, stop)
        async with asyncio.TaskGroup() as tasks:
            for projection in projections:
                tasks.create_task(projection.run())


async def rebuild() -> None:
    async with Journals.open(LOG, store=STORE, events=EVENTS) as journals:
        for projection in projections_of(journals):
            await projection.rebuild()
            await projection.run(follow=False)


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["serve", port] if port.isdecimal():
            uvicorn.run(app, host="127.0.0.1", port=int(port))
        case ["migrate"]:
            alembic.command.upgrade(
                alembic.config.Config(Path(__file__).with_name("bank_migrations") / "alembic.ini"), "head"
            )
        case ["worker"]:
            asyncio.run(work())
        case ["rebuild"]:
            asyncio.run(rebuild())
        case _:
            sys.exit(__doc__)
