"""`examples/bank.py` through repeated requests, a deployment, a migration, kills, a re-partition and an erasure."""

import os
import random
import shutil
import sqlite3
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from uuid import uuid4

import httpx2
import pytest

from demo.ports import reserve_ports
from demo.served_broker import ServedBroker
from exactlog.cli.main import main
from exactlog.journal import Journals
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

PROGRAM = Path(__file__).parents[4] / "examples" / "bank.py"


def change_of(event):
    if event["type"] == "PaymentSettled":
        return event["refund"]
    sign = {"Deposited": 1, "Withdrawn": -1, "FeeCharged": -1, "PaymentSent": -1}[event["type"]]
    return sign * (event.get("cents") or event["euros"] * 100)


class Bank:
    """The bank's processes and its clients."""

    def __init__(self, stack, folder):
        self.stack = stack
        self.folder = folder
        self.broker = stack.enter_context(ServedBroker(folder / "log", log=folder / "broker.log"))
        self.url = f"kafka://{self.broker.address}"
        self.topic = "accounts"
        self.accounts = []
        self.chance = random.Random(1)

    def exactlog(self, *arguments):
        assert main([*arguments, "-b", self.broker.address]) == 0

    def start(self, *arguments, program=PROGRAM):
        environment = os.environ | {"BANK_LOG": self.url, "BANK_TOPIC": self.topic}
        process = subprocess.Popen([sys.executable, program, *arguments], cwd=self.folder, env=environment)
        self.stack.callback(self.stack.enter_context(process).kill)
        return process

    def serve(self):
        def is_up():
            assert server.poll() is None
            with suppress(httpx2.ConnectError):
                return self.http.get("/openapi.json").is_success

        (port,) = reserve_ports(1)
        server = self.start("serve", str(port))
        client = httpx2.Client(base_url=f"http://127.0.0.1:{port}", timeout=120, trust_env=False)
        self.http = self.stack.enter_context(client)
        wait_until(is_up)
        return server

    def post(self, path, **body):
        """Send a request twice, as a client does that has lost the first response."""
        headers = {"Idempotency-Key": str(uuid4())}

        def attempt():
            response = self.http.post(path, json=body, headers=headers)
            return None if "Retry-After" in response.headers else response.raise_for_status()

        first, second = (wait_until(attempt) for _ in range(2))
        assert first.json() == second.json()
        return second

    def transfer(self, count, meanwhile=lambda: None):
        with ThreadPoolExecutor(8) as clients:
            requests = []
            for number in range(count):
                payer, payee = self.chance.sample(self.accounts, 2)
                cents = self.chance.randint(1, 99)
                path = "/payments" if number % 2 else "/transfers"
                if number == 1:
                    payee = str(uuid4())  # the saga refunds this payment
                requests.append(clients.submit(self.post, path, payer=payer, payee=payee, cents=cents))
            requests[0].result()
            meanwhile()
            for request in requests:
                request.result()

    def query(self, statement):
        with closing(sqlite3.connect(self.folder / "bank-views.db", timeout=60)) as db:
            return sorted(db.execute(statement))

    def views(self):
        balances = self.query("SELECT account, name, cents FROM balances")
        return balances, self.query("SELECT account, number, cents FROM statements")

    def fold(self):
        """Compute the views from the stored events, without the example's classes, its upcaster or its store."""
        balances = []
        lines = []
        with Journals.open_sync(self.url) as journals:
            for account in sorted(journals.ids(self.topic)):
                opened, *events = (record.event for record in journals[self.topic, account].read())
                changes = list(map(change_of, events))
                balances.append((account, opened["name"], sum(changes)))
                lines += [(account, number, cents) for number, cents in enumerate(changes, start=2) if cents]
        return balances, lines

    def check(self, *, cents, lines):
        expected = wait_until(self.fold, accept=lambda found: len(found[1]) >= lines, timeout_s=120)
        assert sum(row[2] for row in expected[0]) == cents
        assert len(expected[1]) == lines
        return wait_until(self.views, accept=lambda found: found == expected)


@pytest.fixture
def bank(tmp_path):
    with ExitStack() as stack:
        yield Bank(stack, tmp_path)


def deploy_fees(bank, old_workers):
    """Replace the workers one at a time, and charge each account a fee while an old one is still running."""
    first, second = old_workers
    first.terminate()
    assert first.wait() == 0
    new = bank.start("worker")
    wait_until(lambda: len(bank.query("SELECT name FROM exactlog_projections WHERE value LIKE '%FeeCharged%'")) == 2)
    for account in bank.accounts:
        bank.post(f"/accounts/{account}/fees", cents=5, reason="monthly")
    bank.transfer(16)
    second.terminate()
    second.wait()
    return [new, bank.start("worker")]


def add_a_column(bank):
    """Change a model, and generate and apply its migration while the workers run."""
    release = shutil.copytree(PROGRAM.parent, bank.folder / "next")
    column = "    name: Mapped[str]\n"
    (release / "bank.py").write_text(PROGRAM.read_text().replace(column, f"{column}    note: Mapped[str | None]\n"))
    alembic = [sys.executable, "-m", "alembic", "-c", release / "bank_migrations" / "alembic.ini"]
    subprocess.run([*alembic, "revision", "--autogenerate", "-m", "note"], cwd=bank.folder, check=True)
    (migration,) = release.glob("bank_migrations/versions/*_note.py")
    assert "exactlog" not in migration.read_text()
    assert bank.start("migrate", program=release / "bank.py").wait() == 0
    assert bank.query("SELECT DISTINCT note FROM balances") == [(None,)]


def test_money_adds_up_and_each_view_equals_its_rebuild(bank, tmp_path):
    def crash():
        workers[0].kill()
        bank.broker.kill()
        bank.broker.start()

    old_release = tmp_path / "old_bank.py"
    old_release.write_text(PROGRAM.read_text().replace("Withdrawn, FeeCharged]", "Withdrawn]"))
    assert old_release.read_text() != PROGRAM.read_text()
    bank.exactlog("topic", "create", "accounts", "--partitions", "2", "--config", "retention.ms=-1")
    assert bank.start("migrate").wait() == 0
    workers = [bank.start("worker", program=old_release) for _ in range(2)]
    server = bank.serve()
    first = str(uuid4())
    with Journals.open_sync(bank.url) as journals:
        journals["accounts", first].append([{"type": "Opened", "name": "Ann"}, {"type": "Deposited", "euros": 100}])
    bank.accounts = [first, *(bank.post("/accounts", name=name, cents=10_000).json() for name in "BCDEFGH")]
    assert bank.http.post("/transfers", json={"payer": first, "payee": str(uuid4()), "cents": 1}).status_code == 404
    assert bank.http.post("/transfers", json={"payer": first, "payee": first, "cents": 10_001}).status_code == 409
    bank.transfer(16)

    workers = deploy_fees(bank, workers)
    add_a_column(bank)
    bank.transfer(16, meanwhile=crash)
    before = bank.check(cents=8 * 9_995, lines=16 + 2 * 48)

    for process in (server, workers[1]):
        process.terminate()
        process.wait()
    store = f"sqlite:///{tmp_path}/bank-store.db"
    bank.exactlog("journal", "copy", "accounts", "wider", "--partitions", "5", "--store", store)
    bank.exactlog("journal", "retire", "accounts", "--store", store, "--yes")
    bank.topic = "wider"
    assert bank.start("rebuild").wait() == 0
    assert bank.views() == before

    bank.start("worker")
    bank.serve()
    bank.transfer(16)
    bank.check(cents=8 * 9_995, lines=16 + 2 * 64)
    shown = bank.http.get(f"/accounts/{first}").json()
    bank.http.delete(f"/accounts/{first}").raise_for_status()
    after = bank.check(cents=8 * 9_995 - shown["cents"], lines=16 + 2 * 64 - len(shown["statement"]))
    assert bank.start("rebuild").wait() == 0
    assert bank.views() == after
