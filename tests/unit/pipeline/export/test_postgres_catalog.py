"""A following export replaces a dead connection to an Iceberg catalog in PostgreSQL."""

from contextlib import closing
from threading import Timer

import pytest
from sqlalchemy import Engine, event

from exactlog.pipeline import export_iceberg
from exactlog.pipeline.export.iceberg import postgres
from exactlog.pipeline.export.iceberg.catalog import open_catalog, table_address
from exactlog.pipeline.export.run import following
from exactlog.testing import Broker
from tests.support.spark_in_process import SparkInProcess
from tests.support.tcp_proxy import TcpProxy, needs_packet_filter, shorten_keepalive

pytestmark = [pytest.mark.peer, needs_packet_filter, pytest.mark.timeout(120)]


@pytest.fixture
def proxy(postgresql, tmp_path, monkeypatch):
    """The only way to the catalog `lake`."""
    shorten_keepalive(monkeypatch)
    monkeypatch.setenv("PGCONNECT_TIMEOUT", "2")
    with TcpProxy(postgresql.port) as running:
        url = postgresql.create_database().replace(f":{postgresql.port}/", f":{running.port}/")
        monkeypatch.setenv("PYICEBERG_CATALOG__LAKE__URI", url.replace("postgresql:", "postgresql+psycopg:"))
        monkeypatch.setenv("PYICEBERG_CATALOG__LAKE__WAREHOUSE", tmp_path.as_uri())
        yield running


@pytest.fixture
def follow(monkeypatch):
    """Export a second record, with a step of a generator in place of each pause. Return the table's offsets."""

    def run(steps):
        def pause(*_):
            if not produced:
                produced.append(broker.produce("orders", "second"))
            return next(steps, "ended") is None

        produced = []
        monkeypatch.setattr(following, "_RETRY_S_MIN", 0)
        monkeypatch.setattr(following, "_pause", pause)
        with Broker() as broker:
            broker.produce("orders", "first")
            source = {"bootstrap": broker.bootstrap_servers, "follow": True}
            export_iceberg(SparkInProcess(), **source, target="shop.orders", catalog="lake")
        with closing(open_catalog(table_address("shop.orders", "lake"))) as catalog:
            return sorted(catalog.load_table("shop.orders").scan().to_arrow()["offset"].to_pylist())

    return run


def test_connection_that_the_network_has_forgotten_is_replaced(proxy, follow, caplog):
    def steps():
        proxy.drop_connections()
        yield from [None] * 2

    assert follow(steps()) == [0, 1]
    assert caplog.text.count("has resumed") == 1


def test_export_keeps_trying_while_the_machine_of_the_catalog_is_off(proxy, follow, caplog):
    def steps():
        proxy.vanish()
        yield from [None] * 2
        proxy.reappear()
        yield

    assert follow(steps()) == [0, 1]
    assert caplog.text.count("has resumed") == 1


def test_connection_that_dies_inside_a_commit_does_not_keep_the_table_locked(proxy, follow, monkeypatch):
    def steps():
        event.listen(Engine, "commit", drop, once=True)
        yield from [None] * 2
        event.remove(Engine, "commit", drop)

    def drop(_connection):
        proxy.drop_connections()

    monkeypatch.setattr(postgres, "_IDLE_MS_MAX", 5000)

    assert follow(steps()) == [0, 1]


def test_slow_server_keeps_its_connection(proxy, follow, caplog):
    def steps():
        proxy.cut()
        Timer(5, proxy.heal).start()  # Longer than the shortened keepalive, whose probes the kernel responds to.
        yield

    assert follow(steps()) == [0, 1]
    assert "interrupted" not in caplog.text


def test_catalog_waits_for_a_paused_server_to_resume(proxy, monkeypatch):
    monkeypatch.delenv("PGCONNECT_TIMEOUT")
    proxy.cut()
    Timer(25, proxy.heal).start()  # pyiceberg connects twice, so this outlasts a timeout of 10 s.

    with closing(open_catalog(table_address("shop.orders", "lake"))) as catalog:
        assert catalog.list_namespaces() == []
