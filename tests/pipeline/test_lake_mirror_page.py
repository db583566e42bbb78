"""With the settings of docs/mirror.md, each mirror of a real database equals its table or is named in the report."""

import json
import re
import time
from collections import Counter
from contextlib import ExitStack
from functools import partial
from typing import NamedTuple

import pytest

from exactlog.pipeline import export_topics
from exactlog.testing import Broker
from tests.peers.debezium import Debezium, guide_settings
from tests.peers.gate import skip_without_peer
from tests.peers.mysql import OWNER, running_mysql
from tests.peers.postgresql import PASSWORD, PostgreSQL
from tests.peers.toolchain import PROJECT
from tests.support.export_targets import KINDS
from tests.support.spark_in_process import SparkInProcess
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.peer, pytest.mark.slow, pytest.mark.timeout(1200)]


class Case(NamedTuple):
    """A table with an id and the column `c`. `old` is in its first rows, and `new` in one after the migration."""

    type: str
    old: str
    migration: str
    new: str
    is_followed: bool = True
    row_count: int = 3


TIME = "'2025-01-02 03:04:05'"
COMMON = {
    "a_single_row": Case("int", "1", "ALTER TABLE {} RENAME COLUMN c TO d", "2", is_followed=False, row_count=1),
    "filled": Case("int", "1", "ALTER TABLE {} ADD d varchar(9) NOT NULL DEFAULT 'basic'", "2, 'gold'"),
    "flagged": Case("int", "1", "ALTER TABLE {} ADD d boolean NOT NULL DEFAULT false", "2, false"),
    "nulls": Case("int DEFAULT 5", "NULL", "ALTER TABLE {} ADD d int", "NULL, 1"),
    "wide": Case("decimal(65, 30)", "0", "DELETE FROM {} WHERE id = 1", "12345678901234567890.1"),
    "documents": Case("json", """'{"b": [1, 2], "a": "x"}'""", "DELETE FROM {} WHERE id = 1", "NULL"),
    "truncated": Case("int", "1", "TRUNCATE {}", "2"),
    "renamed": Case("int NOT NULL DEFAULT 7", "1", "ALTER TABLE {} RENAME COLUMN c TO d", "2", is_followed=False),
    "stamped": Case(
        "int", "1", "ALTER TABLE {} ADD d timestamp NOT NULL DEFAULT now()", f"2, {TIME}", is_followed=False
    ),
}
CASES = {
    "postgresql": {
        "to_boolean": Case("smallint", "1", "ALTER TABLE {} ALTER c TYPE boolean USING c <> 0", "false"),
        "to_integer": Case("boolean", "true", "ALTER TABLE {} ALTER c TYPE smallint USING c::int", "7"),
        "to_text": Case("int", "77", "ALTER TABLE {} ALTER c TYPE text", "'1Z'"),
        "to_time": Case("date", "'2025-01-02'", "ALTER TABLE {} ALTER c TYPE timestamp", TIME),
        "to_local": Case("timestamptz", TIME, "ALTER TABLE {} ALTER c TYPE timestamp", TIME),
        "respelled": Case("numeric", "0.10", 'ALTER TABLE {} RENAME c TO "C"', "1e50"),
        "rounded": Case("numeric(9, 4)", "1.2345", "ALTER TABLE {} ALTER c TYPE numeric(9, 2)", "1", is_followed=False),
        "quoted": Case("int", "1", "ALTER TABLE {} ADD d text NOT NULL DEFAULT 'it''s'", "2", is_followed=False),
        "numbered": Case("int", "1", "ALTER TABLE {} ADD d serial", "2, DEFAULT", is_followed=False),
    },
    "mysql": {
        "to_boolean": Case("boolean", "true", "ALTER TABLE {} MODIFY c boolean NOT NULL", "false"),
        "to_text": Case("int", "77", "ALTER TABLE {} MODIFY c varchar(9)", "'1Z'"),
        "to_time": Case("date", "'2025-01-02'", "ALTER TABLE {} MODIFY c datetime", TIME),
        "to_local": Case("timestamp", TIME, "ALTER TABLE {} MODIFY c datetime", TIME),
        "respelled": Case("int", "1", "ALTER TABLE {} RENAME COLUMN c TO C", "2"),
        "huge": Case("int", "1", "ALTER TABLE {} MODIFY c bigint unsigned", "18446744073709551615"),
        "rounded": Case("decimal(9, 4)", "1.2345", "ALTER TABLE {} MODIFY c decimal(9, 2)", "1", is_followed=False),
    },
}
CASES["mariadb"] = CASES["mysql"]


def start_database(stack, name):
    """Return the server's port, the schema of its tables, and a cursor."""
    if name != "postgresql":
        import pymysql

        port = stack.enter_context(running_mysql(is_mariadb=name == "mariadb"))
        login = {"user": OWNER, "password": PASSWORD, "database": "shop"}
        connection = pymysql.connect(host="127.0.0.1", port=port, autocommit=True, **login)
        return port, "shop", stack.enter_context(connection).cursor()
    import psycopg

    server = stack.enter_context(PostgreSQL())
    server.execute("ALTER SYSTEM SET wal_level = logical")
    server.stop()
    server.start()
    connection = psycopg.connect(server.create_database("shop"), autocommit=True, options="-c timezone=UTC")
    return server.port, "public", stack.enter_context(connection).cursor()


def row_counts(cursor, names):
    counts = Counter()
    for name in names:
        cursor.execute(f"SELECT count(*) FROM {name}")
        (counts[name],) = cursor.fetchone()
    return counts


def logs_cascades(cursor, database):
    if database != "mysql":
        return database == "postgresql"
    cursor.execute("SELECT version()")
    return tuple(map(int, cursor.fetchone()[0].split(".")[:2])) >= (9, 6)


def differences(cursor, name, mirror):
    """Compare a table with the guide's recipe."""
    recipe = {}
    exec(re.findall(r"```python\n(.*?)```", (PROJECT / "docs/mirror.md").read_text(), re.DOTALL)[-1], recipe)
    return recipe["differences"](cursor, f"SELECT * FROM {name}", mirror.rows())


@pytest.mark.parametrize(("database", "kind"), [("postgresql", "iceberg"), ("mysql", "delta"), ("mariadb", "delta")])
def test_each_table_equals_its_source_or_is_reported_through_migrations_and_a_snapshot(database, kind, tmp_path):
    cases = COMMON | CASES[database]
    page = (PROJECT / "docs/mirror.md").read_text()
    pattern = re.search(r"--topic-pattern '(.*?)'", page)[1]
    signal_key, signal, signal_topic = re.search(r"echo '(\S+) (.*)' \| exactlog produce (\S+)", page).groups()

    def wait_for(operations, counts):
        def has_arrived(name):
            debezium.require_running()
            events = [json.loads(each.value) for each in broker.records(f"db.{schema}.{name}") if each.value]
            time.sleep(0.2)  # Each poll reads the whole topic.
            return sum(event["payload"]["op"] in operations for event in events) >= counts[name]

        for name in counts:
            wait_until(partial(has_arrived, name), timeout_s=400)

    def differing_tables(unseen=frozenset(), **options):
        options |= {"kind": kind, "flatten": True, "upsert": True, "unwrap": "debezium", "target": tmp_path}
        report = export_topics(SparkInProcess(), bootstrap=broker.bootstrap_servers, pattern=pattern, **options)
        tables = {table.topic.rpartition(".")[2]: table for table in report.tables}
        assert [table for table in report.tables if table.error or table.corrupt] == []
        assert tables.keys() == read.keys()
        differing = {name for name in tables if differences(cursor, name, mirrors[name]) != ([], [])}
        reported = {name for name, table in tables.items() if table.may_differ}
        assert differing - reported == unseen
        return reported

    with ExitStack() as stack, skip_without_peer():
        port, schema, cursor = start_database(stack, database)
        cursor.execute("CREATE TABLE keyless AS SELECT 1 AS id UNION SELECT 2")
        for name, case in cases.items():
            cursor.execute(f"CREATE TABLE {name} (id int PRIMARY KEY, c {case.type})")
            for number in range(case.row_count):
                cursor.execute(f"INSERT INTO {name} VALUES ({number}, {case.old})")
        cursor.execute("ALTER TABLE flagged ADD FOREIGN KEY (id) REFERENCES filled (id) ON DELETE CASCADE")
        broker = stack.enter_context(Broker())
        read = row_counts(cursor, [*cases, "keyless"])
        mirrors = {name: KINDS[kind](tmp_path / f"db.{schema}.{name}") for name in read}
        for name in read:
            broker.create_topic(f"db.{schema}.{name}", 3 if name == "renamed" else 1)
        settings = guide_settings(database, port=port, bootstrap=broker.bootstrap_servers)
        debezium = stack.enter_context(Debezium(settings, broker.bootstrap_servers))
        wait_for("r", read)
        assert differing_tables() == set()

        for name, case in cases.items():
            cursor.execute(case.migration.format(name))
            cursor.execute(f"INSERT INTO {name} VALUES (9, {case.new})")
        wait_for("cu", dict.fromkeys(cases, 1))
        assert differing_tables() == {name for name, case in cases.items() if not case.is_followed}
        cursor.execute("DELETE FROM a_single_row WHERE id = 9")
        wait_for("d", {"a_single_row": 1})

        def take_snapshot(*names):
            collections = json.dumps([f"{schema}.{name}" for name in names])
            broker.produce(signal_topic, signal.replace('["public.orders"]', collections), key=signal_key)
            read.update(row_counts(cursor, names))
            wait_for("r", read)

        take_snapshot(*read)
        assert differing_tables() == {"keyless"}
        assert differing_tables(remove_stale_rows=True) == set()
        assert str(mirrors["to_boolean"].rows()["c"].type) == "bool"

        cursor.execute("DELETE FROM filled WHERE id = 9")
        unseen = set() if logs_cascades(cursor, database) else {"flagged"}
        wait_for("d", dict.fromkeys({"filled", "flagged"} - unseen, 1))
        assert differing_tables(unseen) == set()
        assert differences(cursor, "flagged", mirrors["flagged"]) == ([], [(9, 2, False)] if unseen else [])
