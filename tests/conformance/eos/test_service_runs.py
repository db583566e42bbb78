"""`exactlog run` and `Broker.run` run several workers as one service."""

import asyncio
import os
import signal
import sqlite3
import subprocess
import sys
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from threading import Event

import pytest

from demo.ports import reserve_ports
from exactlog.eos import ConfigError, Outbox, Processor, RecordFailedError
from exactlog.testing import AsyncBroker, Broker, worker_runs
from tests.support.waiting import TIMEOUT_S, wait_until

SERVICE = """
import time
from pathlib import Path

from exactlog.eos import Processor


def bill(order: dict, transaction):
    if order.get("slow"):
        Path("calling").touch()
        while Path("calling").exists():
            time.sleep(0.01)
    transaction.send("invoices", {"cents": order["count"] * 100})


async def mail(invoice: dict, transaction):
    transaction.send("mails", f"pay {invoice['cents']}")


mailing = Processor(group="mailing", handle={"invoices": mail})
billing = same = Processor(group="billing", handle={"orders": bill}, retries=0)
both = [mailing, billing]
"""


@pytest.fixture
def broker():
    with Broker() as broker:
        yield broker


def values(broker, topic):
    return [each.value for each in broker.records(topic)]


def passing(source, target, config=None, **options):
    def handle(record, transaction):
        transaction.send(target, record.value())

    return Processor(config, group=f"to-{target}", handle={source: handle}, **options)


def test_rounds_follow_a_record_from_an_outbox_through_missing_topics(tmp_path):
    outbox = Outbox(f"sqlite:///{tmp_path}/shop.db", name="shop")
    outbox.create_tables()
    with closing(sqlite3.connect(tmp_path / "shop.db")) as db, db:
        outbox.send(db, "orders", "tea")
    production = {"bootstrap.servers": "127.0.0.1:1", "security.protocol": "SSL", "ssl.ca.location": "missing.pem"}
    workers = [passing("invoices", "mails", production), passing("orders", "invoices"), outbox.relay(production)]
    before = [getattr(each._job, "options", each._job).settings for each in workers]

    with Broker(security=True) as broker:
        broker.create_topic("orders")
        broker.clock.advance_ms(86_400_000)
        now_ms = broker.clock.now_ms()
        broker.run(*workers, timeout_s=TIMEOUT_S)

        assert values(broker, "mails") == [b"tea"]
        assert all(broker.records(topic)[0].timestamp_ms >= now_ms for topic in ("orders", "mails"))
    assert [getattr(each._job, "options", each._job).settings for each in workers] == before
    assert not workers[0]._job.options.delays.has_test_clock


def test_input_that_stays_missing_is_an_error_after_the_other_work(broker):
    broker.produce("orders", "tea")

    with pytest.raises(ConfigError, match="no topic refnuds"):
        broker.run(passing("refnuds", "credits"), passing("orders", "invoices"), timeout_s=TIMEOUT_S)

    assert values(broker, "invoices") == [b"tea"]


@pytest.mark.parametrize("security", [False, True])
def test_topics_that_a_test_leaves_unused_are_created(security):
    def place(_order, transaction):
        transaction.send("timeouts", "tea")

    def expire(timeout, transaction):
        transaction.send("cancelled", timeout.value())

    books = Processor(
        group="books", handle={"orders": place, "payments": place, "timeouts": expire}, delays_s={"timeouts": 600}
    )
    with Broker(security=security, config={"num.partitions": 2}) as broker:
        broker.produce("orders", "tea")
        broker.run(books, timeout_s=TIMEOUT_S)
        assert (values(broker, "timeouts"), values(broker, "cancelled")) == ([b"tea"], [])

        broker.produce("payments", "jam", partition=1)
        broker.clock.advance_ms(600_000)
        broker.run(books, timeout_s=TIMEOUT_S)
        assert values(broker, "cancelled") == [b"tea"]


def test_pattern_without_a_topic_stays_an_error(broker):
    broker.produce("orders", "tea")

    with pytest.raises(ConfigError, match=r"no topic \^refunds"):
        broker.run(
            Processor(group="books", topics=["orders", "payments", "^refunds"], handle=print), timeout_s=TIMEOUT_S
        )


def failing(error, **options):
    def handle(_record, _transaction):
        raise error

    return Processor(group=type(error).__name__, handle={"orders": handle}, **options)


@pytest.mark.parametrize(
    ("error", "raised"), [(ValueError("no price"), RecordFailedError), (SystemExit(3), SystemExit)]
)
def test_failure_stops_the_other_workers(broker, error, raised):
    broker.produce("orders", "tea")
    waiting = failing(ConnectionError("down"), wait_on=ConnectionError)

    with pytest.raises(raised):
        broker.run(waiting, failing(error, retries=0), timeout_s=TIMEOUT_S)

    assert not waiting.status().is_running


def test_timeout_says_what_each_worker_waits_for_and_they_can_run_again(broker, monkeypatch):
    def held(_record, transaction):
        released.wait(TIMEOUT_S)
        transaction.send("invoices", "late")

    def wait_until_both_wait(futures, timeout_s):
        if timeout_s == 1:
            wait_until(lambda: waiting.status().waiting_for and blocked._oldest_call())
        else:
            released.set()
        return wait(futures, timeout_s)

    released, wait = Event(), worker_runs.wait
    monkeypatch.setattr(worker_runs, "wait", wait_until_both_wait)
    broker.produce("orders", "tea")
    waiting = failing(ConnectionError("tax is down"), wait_on=ConnectionError)
    blocked = Processor(group="blocked", handle={"orders": held})

    with pytest.raises(
        TimeoutError, match=r"(?s)group ConnectionError waits .*tax is down.*group blocked waits .*held"
    ):
        broker.run(waiting, blocked, timeout_s=1)

    broker.produce("orders", "jam")
    broker.run(blocked, timeout_s=TIMEOUT_S)
    assert values(broker, "invoices") == [b"late", b"late"]


def test_run_needs_workers(broker):
    for workers in ([], [[passing("orders", "invoices")]], [Outbox("sqlite:///shop.db", name="shop")]):
        with pytest.raises(ConfigError):
            broker.run(*workers)


async def test_async_broker_calls_handlers_on_the_tests_loop():
    async def handle(_order: dict, _transaction):
        loops.append(asyncio.get_running_loop())

    loops = []
    async with AsyncBroker() as broker:
        await broker.produce("orders", {})
        await broker.run(Processor(group="billing", handle={"orders": handle}), timeout_s=TIMEOUT_S)

    assert loops == [asyncio.get_running_loop()]


@pytest.fixture
def command(broker, tmp_path):
    @contextmanager
    def start(*arguments, address=broker.bootstrap_servers):
        line = [sys.executable, "-P", "-m", "exactlog", "run", *map(str, arguments)]
        environment = os.environ | {"EXACTLOG_BOOTSTRAP": address}
        with subprocess.Popen(line, cwd=tmp_path, env=environment, stderr=subprocess.PIPE, text=True) as process:
            try:
                yield process
            finally:
                process.kill()

    (tmp_path / "shop.py").write_text(SERVICE)
    return start


def outcome(started):
    with started as process:
        _, log = process.communicate(timeout=TIMEOUT_S)
        return process.returncode, log


def test_command_runs_all_workers_of_a_module_to_the_end(broker, command):
    broker.produce("orders", {"count": 3})

    code, log = outcome(command("shop", "--no-follow"))

    assert (code, values(broker, "mails")) == (0, [b"pay 300"])
    assert "INFO exactlog.eos: The processor of group billing starts" in log
    assert "ERROR" not in log


@pytest.mark.slow
def test_command_runs_one_worker_at_the_address_of_its_flag(broker, command):
    broker.produce("orders", {"count": 3})

    code, _ = outcome(command("shop.py:billing", "--no-follow", "-b", broker.bootstrap_servers, address="127.0.0.1:1"))

    assert (code, values(broker, "invoices"), values(broker, "mails")) == (0, [b'{"cents":300}'], [])


@pytest.mark.slow
def test_command_exits_with_the_error_of_a_worker(broker, command):
    broker.produce("orders", {})

    code, log = outcome(command("shop:both"))

    assert code == 1
    assert "KeyError: 'count'" in log.splitlines()[-1]


@pytest.mark.slow
@pytest.mark.parametrize(("number", "code"), [(signal.SIGTERM, 0), (signal.SIGINT, 130)])
def test_command_serves_its_probe_and_commits_the_running_call_after_a_signal(broker, command, tmp_path, number, code):
    def fetch(path):
        with closing(HTTPConnection("127.0.0.1", port)) as connection:
            connection.request("GET", f"/{path}")
            response = connection.getresponse()
            return response.status, response.read()

    [port] = reserve_ports(1)
    broker.produce("orders", {"count": 3, "slow": True})
    with command("shop", "--metrics-address", port) as process:
        wait_until((tmp_path / "calling").exists)
        assert fetch("livez") == (200, b"")
        assert all(group in fetch("metrics")[1] for group in (b'"billing"', b'"mailing"'))
        process.send_signal(number)
        wait_until(lambda: fetch("livez")[0] == 503)  # the idle worker has stopped
        (tmp_path / "calling").unlink()

        assert process.wait(TIMEOUT_S) == code
    assert values(broker, "invoices") == [b'{"cents":300}']


@pytest.mark.sample(2)
@pytest.mark.parametrize(
    ("target", "code", "text"),
    [
        ("shpo", 2, "no module shpo"),
        ("../shop", 2, "not the name of a module"),
        ("shop:bliling", 2, "mailing, billing"),
        ("shop:bill", 2, "not function"),
        ("json", 2, "no Processor"),
        ("broken", 1, 'broken.py", line 1'),
    ],
)
def test_command_explains_a_wrong_target(command, tmp_path, target, code, text):
    (tmp_path / "broken.py").write_text("import missing_dependency")

    found, log = outcome(command(target))

    assert (found, text in log) == (code, True), log
