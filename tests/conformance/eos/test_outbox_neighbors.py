"""A relay beside other schemas, long transactions, and an application that shares its SQLite file."""

import sqlite3
from contextlib import closing

import pytest

from exactlog.eos import StoreAccessError
from exactlog.eos.outbox import other_schemas, run, scan_start
from exactlog.eos.outbox.tables import OutboxTables
from tests.conformance.eos import outboxes
from tests.conformance.eos.outboxes import Shop, on_postgres, on_sqlite, tenant_of, values
from tests.support.waiting import wait_until

url, shop, broker, start = outboxes.url, outboxes.shop, outboxes.broker, outboxes.start


@on_postgres
def test_schema_with_old_rows_is_named_until_it_has_a_relay(shop, broker, start, monkeypatch, caplog):
    monkeypatch.setattr(other_schemas, "_ROUND_S", 0)
    tenant = tenant_of(shop, "Acme-1", age_s=60)
    tenant_of(shop, "new", age_s=-600)
    relay = shop.relay(broker)
    start(relay)

    wait_until(lambda: 'schema "Acme-1",' in (relay.status().waiting_for or "") and "Acme-1" in caplog.text)
    shop.send("own")
    assert (values(broker, count=1), shop.outbox.backlog().schemas_without_relay) == (["own"], ['"Acme-1"'])

    tenant.execute("UPDATE exactlog_outbox SET topic = 'missing'")  # the row stays, but its own relay reports that
    start(tenant.relay(broker))

    wait_until(lambda: relay.status().waiting_for is None)


@on_postgres
def test_locked_or_hidden_schema_is_skipped(shop, broker, postgresql):
    tenant, name = tenant_of(shop, "acme", age_s=60), shop.url.rpartition("/")[2]
    shop.execute(f"CREATE ROLE {name} LOGIN PASSWORD 'secret'")
    shop.execute("GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA public, acme TO PUBLIC")
    limited = Shop(postgresql.url(name, user=name, password="secret"))
    shop.send("1")
    with tenant.transaction() as migration:
        migration.execute("LOCK exactlog_outbox")
        shop.drain(broker)
    shop.send("2")

    limited.drain(broker)

    assert (values(broker), limited.outbox.backlog().schemas_without_relay) == (["1", "2"], [])


@on_postgres
def test_hint_for_missing_tables_names_the_search_path_first(url):
    with pytest.raises(StoreAccessError) as caught:
        Shop(url).outbox.backlog()

    assert caught.value.hint.index("search_path") < caught.value.hint.index("create_tables")


@on_postgres
def test_tenants_share_the_outbox_on_their_search_path(shop, broker):
    shop.execute("CREATE SCHEMA acme")
    tenant = Shop(f"{shop.url}?options=-csearch_path%3Dacme,public")
    tenant.outbox.create_tables()
    tenant.send("1")

    shop.drain(broker)

    assert values(broker) == ["1"]


def pass_all(tables):
    """Do what a relay does with a batch."""
    numbers = [row[0] for row in tables.next_batch(10_000)]
    with tables.db.transaction(None):
        tables.delete(numbers)
    tables.pass_published(numbers[-1])


@on_postgres
@pytest.mark.parametrize("work", ["reads", "sends"])
def test_scans_skip_the_rows_that_a_long_transaction_keeps(shop, work):
    with shop.transaction() as long, OutboxTables(shop.url).opened() as tables:
        long.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
        long.execute("SELECT 1") if work == "reads" else shop.outbox.send(long, "orders")
        shop.send(*[""] * 1_100)
        tables.pass_published(tables.last_number())  # as at the start of a turn, when the backlog still waits
        pass_all(tables)
        with tables.db.transaction(None):
            tables.query("SELECT set_config('enable_seqscan', 'off', true)")
            count = "SELECT pg_stat_get_xact_tuples_returned(to_regclass('exactlog_outbox_pkey'))"
            [(before,)], _, [(after,)] = tables.query(count), tables.next_batch(10), tables.query(count)

    assert after - before < 100


@on_postgres
@pytest.mark.parametrize("forgets_first", [False, True])
def test_scan_goes_back_for_a_late_commit(shop, monkeypatch, forgets_first):
    monkeypatch.setattr(scan_start, "ADVANCE_MIN", 1)
    with OutboxTables(shop.url).opened() as tables:
        shop.send("earlier")
        pass_all(tables)
        with shop.transaction() as slow:
            slow.execute("SET CONSTRAINTS ALL IMMEDIATE")  # so that the row keeps the lower number
            shop.outbox.send(slow, "orders", "slow")
            for _ in range(2):
                shop.send("quick")
                pass_all(tables)
            assert tables.scan_start.number > slow.execute("SELECT number FROM exactlog_outbox").fetchone()[0]
        shop.send("next")
        if forgets_first:
            tables.scan_start.forget_ended()

        assert [row[4] for row in tables.next_batch(10)] == [b"slow", b"next"]


@on_postgres
def test_running_relay_finds_the_rows_of_a_restarted_sequence(shop, broker, start, monkeypatch):
    monkeypatch.setattr(run, "_REPORT_S", 0.1)
    shop.execute("ALTER TABLE exactlog_outbox ALTER number RESTART WITH 5000")
    shop.send("1")
    start(shop.relay(broker))
    wait_until(lambda: shop.outbox.backlog().rows == 0)
    shop.execute("TRUNCATE exactlog_outbox RESTART IDENTITY")

    shop.send("2")

    assert values(broker, count=2) == ["1", "2"]


@on_sqlite
def test_request_that_takes_the_write_lock_first_never_fails_beside_a_relay(shop, broker, start):
    shop.execute("CREATE TABLE stock (count)")
    start(shop.relay(broker, poll_s=0.002))
    with closing(sqlite3.connect(shop.url[10:], autocommit=False, timeout=60)) as db:
        for number in range(100):
            with db:
                db.execute("DELETE FROM exactlog_outbox WHERE 0")
                [(count,)] = db.execute("SELECT count(*) FROM stock").fetchall()
                db.execute("INSERT INTO stock VALUES (?)", [count])
                shop.outbox.send(db, "orders", str(count))
            if number % 20 == 0:
                values(broker, count=number + 1)

        assert values(broker, count=100) == [str(each) for each in range(100)]
