"""A small bank. Each account is an event journal, and workers keep a table of balances in SQLite.

    python examples/bank.py demo                          start a broker and two workers, and show all of the below
    python examples/bank.py ADDRESS DIR open NAME...      open accounts as the first release did, with 10 euros each
    python examples/bank.py ADDRESS DIR transfer COUNT    make COUNT transfers between the accounts
    python examples/bank.py ADDRESS DIR erase ACCOUNT     forget a customer
    python examples/bank.py ADDRESS DIR worker            update the table until SIGTERM or Ctrl-C

ADDRESS is the HOST:PORT of `exactlog serve`. DIR gets the journals' store and the table.
"""
# ruff: noqa: INP001, T201  a standalone script that prints

import random
import signal
import sqlite3
import subprocess
import sys
import tempfile
import time
from contextlib import AbstractContextManager, ExitStack, closing
from dataclasses import dataclass
from pathlib import Path

import msgspec

from exactlog.journal import EXISTS, NO_STREAM, Journals, SubscribedEvent
from exactlog.journal.blocking import BlockingJournals, BlockingProjection
from exactlog.testing import Broker

TOPIC = "accounts"


@dataclass
class Opened:
    """An account was opened. The name is personal data, so the account's id is only a number."""

    name: str


class DepositedInEuros(msgspec.Struct, tag="Deposited"):
    """`Deposited` as the bank's first release wrote it."""

    euros: int


@dataclass
class Deposited:
    """Money was paid in."""

    __revision__ = 2
    __upcasters__ = {1: lambda old: {"cents": old["euros"] * 100}}  # noqa: RUF012

    cents: int


@dataclass
class Withdrawn:
    """Money was paid out."""

    cents: int


EVENTS = [Opened, Deposited, Withdrawn]


def reset(db: sqlite3.Connection) -> None:
    """Create the empty view."""
    db.execute("DROP TABLE IF EXISTS balances")
    db.execute("CREATE TABLE balances (account TEXT PRIMARY KEY, name TEXT, cents INTEGER)")


def handle(event: SubscribedEvent, db: sqlite3.Connection) -> None:
    """Apply an event. Repeating it would give a wrong balance, which the projection rules out."""
    match event.record.event:
        case Opened(name):
            db.execute("INSERT INTO balances VALUES (?, ?, 0)", (event.key_id, name))
        case Deposited(cents):
            db.execute("UPDATE balances SET cents = cents + ? WHERE account = ?", (cents, event.key_id))
        case Withdrawn(cents):
            db.execute("UPDATE balances SET cents = cents - ? WHERE account = ?", (cents, event.key_id))


def forget(event: SubscribedEvent, db: sqlite3.Connection) -> None:
    """Remove an erased account. The bank only erases whole journals."""
    db.execute("DELETE FROM balances WHERE account = ?", (event.key_id,))


class Bank:
    """The bank's commands."""

    def __init__(self, address: str, directory: Path) -> None:
        directory.mkdir(parents=True, exist_ok=True)
        self._address = address
        self._directory = directory

    def open(self, *names: str) -> None:
        """Open an account for each name."""
        with self._journals([Opened, DepositedInEuros]) as journals:
            for name in names:
                account = str(random.randrange(10**9, 10**10))  # noqa: S311  not a secret
                journals[TOPIC, account].append([Opened(name), DepositedInEuros(10)], NO_STREAM)
                print(account)

    def transfer(self, count: str) -> None:
        """Move random amounts between random accounts. Both sides of a transfer commit together."""
        with self._journals(EVENTS) as journals:
            accounts = [journals[TOPIC, account] for account in journals.ids(TOPIC)]
            for _ in range(int(count)):
                (payer, payee), cents = random.sample(accounts, 2), random.randint(1, 99)  # noqa: S311
                with journals.transaction() as transaction:
                    transaction.append(payer, [Withdrawn(cents)], EXISTS)
                    transaction.append(payee, [Deposited(cents)], EXISTS)

    def erase(self, account: str) -> None:
        """Remove an account's events from the log and the store. The workers then remove its row."""
        with self._journals(EVENTS) as journals:
            journals[TOPIC, account].erase()

    def worker(self) -> None:
        """Share the partitions with the other workers."""
        with self._journals(EVENTS, replicate=(TOPIC,)) as journals:
            balances = self._balances(journals)
            for number in (signal.SIGTERM, signal.SIGINT):
                signal.signal(number, lambda *_: balances.stop())
            balances.run()

    def show(self, title: str) -> None:
        """Wait until the workers have caught up, and print the table."""
        with self._journals(EVENTS) as journals:
            while any(partition.offset_lag for partition in self._balances(journals).status()):
                time.sleep(0.1)
        print(title)
        with closing(sqlite3.connect(self._directory / "view.db")) as db:
            for account, name, cents in db.execute("SELECT * FROM balances ORDER BY name"):
                print(f"  {account}  {name:<6}{cents / 100:8.2f}")

    def accounts_of(self, name: str) -> list[str]:
        """Look up a customer in the table."""
        with closing(sqlite3.connect(self._directory / "view.db")) as db:
            return [account for (account,) in db.execute("SELECT account FROM balances WHERE name = ?", (name,))]

    def _journals(
        self, events: list[type], replicate: tuple[str, ...] = ()
    ) -> AbstractContextManager[BlockingJournals]:
        store = f"sqlite:///{self._directory / 'journals.db'}"
        return Journals.open_sync(f"kafka://{self._address}", store=store, events=events, replicate=replicate)

    def _balances(self, journals: BlockingJournals) -> BlockingProjection:
        database = f"sqlite:///{self._directory / 'view.db'}"
        return journals.projection("balances", TOPIC, handle, database=database, reset=reset, forget=forget)


def demo() -> None:
    """Run the bank in a temporary directory."""
    with ExitStack() as stack:
        directory = stack.enter_context(tempfile.TemporaryDirectory())
        broker = stack.enter_context(Broker())
        broker.create_topic(TOPIC, partitions=4, config={"retention.ms": -1})
        for _ in range(2):
            command = [sys.executable, __file__, broker.bootstrap_servers, directory, "worker"]
            stack.callback(stack.enter_context(subprocess.Popen(command)).terminate)  # noqa: S603
        bank = Bank(broker.bootstrap_servers, Path(directory))
        bank.open("Ann", "Ben", "Cleo")
        bank.show("The first release stored euros, and an upcaster turns them into cents:")
        bank.transfer("20")
        bank.show("After 20 transfers:")
        bank.erase(*bank.accounts_of("Ben"))
        bank.show("After Ben was erased:")


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["demo"]:
            demo()
        case [address, directory, ("open" | "transfer" | "erase" | "worker") as name, *arguments]:
            getattr(Bank(address, Path(directory)), name)(*arguments)
        case _:
            sys.exit(__doc__)
