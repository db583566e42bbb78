"""The search's own connection to the workers' database, for backups, restores and checks."""

import sqlite3

import psycopg

POSITIONS = "exactlog_projections"
_TABLES = (POSITIONS, "billed", "total", "expired")
_SCHEMA = """
    CREATE TABLE billed (topic text, part int, place int, number int, order_key text, nth int);
    CREATE TABLE total AS SELECT 0 AS invoices;
    CREATE TABLE expired (number int, order_rows int);
"""


class _Database:
    def clear(self):
        """Return to the state before the first worker."""
        for statement in (f"DROP TABLE {POSITIONS}", "DELETE FROM billed", "DELETE FROM expired"):
            self._db.execute(statement)
        self._db.execute("UPDATE total SET invoices = 0")

    def snapshot(self):
        """Return the rows of each table, all as of one moment."""
        self._db.execute(self._BEGIN_SNAPSHOT)
        existing = {name for (name,) in self._db.execute(self._LIST_TABLES)}
        tables = {name: self._db.execute(f"SELECT * FROM {name}").fetchall() for name in _TABLES if name in existing}
        self._db.execute("COMMIT")
        return tables

    def try_restore(self, snapshot):
        """Replace all rows atomically. Return False if a worker holds a lock."""
        if not self._try_lock():
            return False
        for name, rows in snapshot.items():
            self._db.execute(f"DELETE FROM {name}")
            for row in rows:
                self._db.execute(f"INSERT INTO {name} VALUES ({', '.join([self._PLACEHOLDER] * len(row))})", row)
        self._db.execute("COMMIT")
        return True


class Sqlite(_Database):
    _PLACEHOLDER = "?"
    _BEGIN_SNAPSHOT = "BEGIN"
    _LIST_TABLES = "SELECT name FROM sqlite_master"

    def __init__(self, path):
        self.url = f"sqlite:///{path}"
        self._db = sqlite3.connect(path, timeout=1, isolation_level=None)
        self._db.executescript(f"PRAGMA journal_mode = WAL; {_SCHEMA}")

    def close(self):
        self._db.close()

    def _try_lock(self):
        try:
            self._db.execute("BEGIN IMMEDIATE")
        except sqlite3.OperationalError as error:
            if error.sqlite_errorcode != sqlite3.SQLITE_BUSY:
                raise
            return False
        return True


class Postgres(_Database):
    _PLACEHOLDER = "%s"
    _BEGIN_SNAPSHOT = "BEGIN ISOLATION LEVEL REPEATABLE READ"
    _LIST_TABLES = "SELECT tablename FROM pg_tables WHERE schemaname = 'public'"

    def __init__(self, server, plan):
        self._server = server
        self._name = f"seed_{plan.seed}"
        self.url = server.create_database(self._name)
        self._db = psycopg.connect(self.url, autocommit=True)
        self._db.execute(_SCHEMA)
        if plan.is_serializable:
            self._db.execute(f"ALTER DATABASE {self._name} SET default_transaction_isolation = serializable")

    def disconnect_workers(self):
        self._db.execute("SELECT pg_stat_clear_snapshot()")
        self._db.execute(
            "SELECT pg_terminate_backend(pid) FROM pg_stat_activity "
            "WHERE datname = current_database() AND backend_type = 'client backend' AND pid <> pg_backend_pid()"
        )

    def close(self):
        self._db.close()
        self._server.execute(f"DROP DATABASE {self._name} WITH (FORCE)")

    def _try_lock(self):
        """End the workers' sessions too, because none survives a failover."""
        self.disconnect_workers()
        try:
            self._db.execute(f"BEGIN; SET LOCAL lock_timeout = 500; LOCK {', '.join(_TABLES)}")
        except psycopg.errors.LockNotAvailable, psycopg.errors.DeadlockDetected:
            self._db.execute("ROLLBACK")
            return False
        self.disconnect_workers()
        return True
