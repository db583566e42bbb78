"""Delta and Iceberg mirrors equal a PostgreSQL table after writes, migrations and kills, through real Debezium."""

import json
import random
import signal
import subprocess
import sys
import time
from contextlib import ExitStack

import pytest

from exactlog.pipeline import export_delta, export_iceberg
from exactlog.testing import Broker
from tests.peers.debezium import Debezium, guide_settings
from tests.peers.gate import skip_without_peer
from tests.peers.postgresql import PostgreSQL
from tests.peers.toolchain import PROJECT
from tests.support.export_targets import Iceberg
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.peer, pytest.mark.slow, pytest.mark.timeout(900)]

TOPIC = "db.public.tickets"
TABLE = """CREATE TABLE tickets (id integer PRIMARY KEY, status text, price numeric(9, 2), opened timestamptz, old text,
           body text, scan bytea, extra jsonb, words text[], counts integer[], links uuid[])"""
MIGRATIONS = [
    ["ALTER id TYPE bigint", "ADD due date", "ALTER price TYPE numeric(14, 2)"],
    ["DROP old", "ALTER price TYPE numeric(16, 4)", "ADD seen timestamp"],
]
KILLED_EXPORT = """
import json, os, signal, sys
from exactlog import pipeline
from exactlog.pipeline.export.upsert.merges import Upserts
from tests.support.spark_in_process import SparkInProcess

merge = Upserts.merge
def merge_and_die(*arguments):
    merge(*arguments)
    os.kill(os.getpid(), signal.SIGKILL)

Upserts.merge = merge_and_die
getattr(pipeline, sys.argv[1])(SparkInProcess(), **json.loads(sys.argv[2]))
"""


def write_randomly(connection, chance):
    """Insert, update and delete rows. Half of the rows have values that PostgreSQL stores out of line."""
    for _ in range(50):
        number = chance.randrange(1, 25)
        size = chance.choice([2, 1500])
        text = chance.randbytes(3 * size).hex()
        counts = [chance.getrandbits(31) for _ in range(size)]
        links = [chance.randbytes(16).hex() for _ in range(size // 2)]
        row = (
            number,
            f"2026-0{1 + number % 3}-15 10:00Z",
            text,
            text.encode(),
            json.dumps([text]),
            [text],
            counts,
            links,
        )
        insert = """INSERT INTO tickets (id, opened, body, scan, extra, words, counts, links)
                    VALUES (%s, %s, %s, %s, %s, %s, %s, %s::uuid[]) ON CONFLICT DO NOTHING"""
        statements = [
            (insert, row),
            ("UPDATE tickets SET price = %s WHERE id = %s", (chance.randrange(10**6) / 100, number)),
            ("UPDATE tickets SET body = %s, opened = opened + '20 days' WHERE id = %s", (text, number)),
            ("DELETE FROM tickets WHERE id = %s", (number,)),
        ]
        connection.execute(*chance.choices(statements, [3, 3, 1, 1])[0])
    connection.execute("UPDATE tickets SET status = %s WHERE id %% 3 > 0", (f"closed {chance.random()}",))


def wait_for_debezium(connection, debezium, broker, mark):
    def has_arrived():
        time.sleep(1)  # Each poll reads the whole topic.
        debezium.require_running()
        return any(mark.encode() in (record.value or b"") for record in broker.records(TOPIC))

    connection.execute("UPDATE tickets SET status = %s WHERE id = 0", (mark,))
    wait_until(has_arrived, timeout_s=120)


def assert_mirrored(connection, lake):
    import polars as pl

    expected = connection.execute(
        "SELECT *, extra::text AS extra, links::text[] AS links FROM tickets ORDER BY id"
    ).fetchall()
    for table in (pl.scan_delta(str(lake / "export_delta")), pl.scan_iceberg(Iceberg(lake / "export_iceberg").table())):
        rows = table.select(*expected[0], "_corrupt_record").sort("id").collect().to_dicts()
        assert rows == [row | {"_corrupt_record": None} for row in expected]


@pytest.mark.filterwarnings("ignore:Iceberg scan planning")  # polars suggests a faster plugin.
def test_mirrors_equal_the_database_after_migrations_and_kills(spark, tmp_path):
    import psycopg
    from psycopg.rows import dict_row

    chance = random.Random(1)
    with ExitStack() as stack, skip_without_peer():
        database = stack.enter_context(PostgreSQL())
        database.execute("ALTER SYSTEM SET wal_level = logical")
        database.stop()
        database.start()
        connection = stack.enter_context(psycopg.connect(database.url(), autocommit=True, row_factory=dict_row))
        connection.execute(TABLE)
        connection.execute("INSERT INTO tickets (id, old) VALUES (0, 'x')")
        write_randomly(connection, chance)
        broker = stack.enter_context(Broker())
        broker.create_topic(TOPIC)
        settings = guide_settings("postgresql", port=database.port, bootstrap=broker.bootstrap_servers)
        debezium = stack.enter_context(Debezium(settings | {"database.dbname": "postgres"}, broker.bootstrap_servers))
        options = {"bootstrap": broker.bootstrap_servers, "topics": [TOPIC], "partition_by": ["month(opened)"]}
        options |= {"flatten": True, "unwrap": "debezium", "upsert": True}

        def mirror(mark, *, is_killed_first=False):
            wait_for_debezium(connection, debezium, broker, mark)
            for export in (export_delta, export_iceberg):
                arguments = options | {"target": str(tmp_path / export.__name__)}
                if is_killed_first:
                    command = [sys.executable, "-c", KILLED_EXPORT, export.__name__, json.dumps(arguments)]
                    assert subprocess.run(command, cwd=PROJECT, check=False).returncode == -signal.SIGKILL
                assert export(spark, **arguments).corrupt == 0
            assert_mirrored(connection, tmp_path)

        mirror("first mark")

        write_randomly(connection, chance)
        connection.execute(f"ALTER TABLE tickets {', '.join(MIGRATIONS[0])}")
        connection.execute("INSERT INTO tickets (id, due, price) VALUES (5000000000, '2026-05-06', 123456789012.5)")
        write_randomly(connection, chance)
        mirror("second mark", is_killed_first=True)

        write_randomly(connection, chance)
        debezium.kill()
        connection.execute(f"ALTER TABLE tickets {', '.join(MIGRATIONS[1])}")
        write_randomly(connection, chance)
        connection.execute("UPDATE tickets SET seen = '2026-01-02 03:04:05.678901', price = 0.0001 WHERE id < 9")
        debezium.restart()
        mirror("third mark")

        assert any(b"__debezium_unavailable_value" in (record.value or b"") for record in broker.records(TOPIC))
