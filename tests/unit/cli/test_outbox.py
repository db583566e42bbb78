"""`exactlog outbox`."""

import sqlite3
import subprocess
import sys
from contextlib import closing
from uuid import uuid4

import pytest

from demo.ports import reserve_ports
from tests.conformance.eos.outboxes import Shop, tenant_of, values
from tests.http.support import Http


def test_commands_create_publish_report_and_discard(run, exactlog_broker, tmp_path, monkeypatch):
    shop, name = Shop(f"sqlite:///{tmp_path}/shop.db"), uuid4().hex
    monkeypatch.setenv("EXACTLOG_OUTBOX_DATABASE", shop.url)
    exactlog_broker.create_topic(name, config={"max.message.bytes": 2_000})
    assert run("outbox", "status").error["code"] == "store-access"
    with closing(sqlite3.connect(tmp_path / "shop.db")) as db:
        db.executescript(run("outbox", "schema").out)
    shop.send("1", "x" * 3_000, "3", topic=name, key=b"\xff")

    assert run("outbox", "relay", "--name", name, "--once").code == 1

    status = run("outbox", "status").value
    [rejected] = status["rejected"]
    assert (status["rows"], rejected["number"], rejected["topic"], rejected["key"]) == (2, 2, name, r"\xff")
    assert "max.message.bytes" in run("outbox", "status", "-o", "table").out
    assert [run("outbox", "discard", number).code for number in (3, 2)] == [3, 0]
    assert run("outbox", "relay", "--name", name, "--once").code == 0
    assert values(exactlog_broker, name) == ["1", "3"]


def test_relay_of_another_database_fails_until_the_loss_is_accepted(run, tmp_path):
    def relay(file, *options):
        Shop(f"sqlite:///{tmp_path / file}").outbox.create_tables()
        return run("outbox", "relay", "--database", f"sqlite:///{tmp_path / file}", "--name", name, "--once", *options)

    name = uuid4().hex

    assert [relay("a.db").code, relay("b.db").code, relay("b.db", "--accept-loss").code] == [0, 1, 0]


@pytest.mark.slow
def test_relay_serves_its_probe_and_exits_on_sigterm(exactlog_broker, tmp_path):
    shop, name, (port,) = Shop(f"sqlite:///{tmp_path}/shop.db"), uuid4().hex, reserve_ports(1)
    shop.outbox.create_tables()
    shop.send("1", topic=name)
    options = ["--database", shop.url, "--name", name, "--metrics-address", str(port)]
    command = [sys.executable, "-m", "exactlog", "outbox", "relay", "-b", exactlog_broker.bootstrap_servers, *options]
    with subprocess.Popen(command) as relay:
        try:
            values(exactlog_broker, name, 1)
            web = Http(f"http://127.0.0.1:{port}")
            assert web.get("/livez").status == 200
            assert b"exactlog_outbox_oldest_seconds" in web.get("/metrics").body
        finally:
            relay.terminate()

    assert (relay.returncode, shop.outbox.backlog().rows) == (0, 0)


@pytest.mark.peer
def test_status_names_a_schema_without_a_relay(run, postgresql):
    shop = Shop(postgresql.create_database())
    shop.outbox.create_tables()
    tenant_of(shop, "acme", age_s=60)

    assert run("outbox", "status", "--database", shop.url).value["schemas_without_relay"] == ["acme"]
    assert "acme" in run("outbox", "status", "--database", shop.url, "-o", "table").out
