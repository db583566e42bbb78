"""The `SqlConnection` of a PostgreSQL store, on psycopg 3.

Rows are buffered and inserted by one statement per table, as a JSON array. A pipeline of single-row statements would
be slower. It could also hold a lock forever if its client stalled, because the server's idle timeout does not apply in
the middle of a pipeline.
"""
# ruff: noqa: S608  the statements are built from constants and a validated schema name

import itertools
import os
import re
import socket
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import lru_cache
from typing import Final, TypeVar

import msgspec

from exactlog.journal.stores import postgres_format
from exactlog.journal.stores.postgres_driver import psycopg
from exactlog.journal.stores.postgres_format import TABLES, escape_text, lock_key, unescape_text
from exactlog.journal.stores.postgres_location import PostgresLocation
from exactlog.journal.stores.sql_connection import PAGE_BYTES_MAX, PAGE_ROWS_MAX, Columns, Table
from exactlog.journal.stores.sql_tables import HEADS

_T = TypeVar("_T")

STALL_MS_MAX: Final = 10_000
"""The server ends a session that is silent for this long in a transaction, which releases its lock."""
_INSERT_BYTES_MAX: Final = 8 << 20
"""The buffered rows are sent when their JSON reaches this size."""

_DEFAULT_PARAMETERS: Final = {
    "connect_timeout": ("PGCONNECT_TIMEOUT", "10"),
    # A standby lags, so reads through several connections would not be monotonic.
    "target_session_attrs": ("PGTARGETSESSIONATTRS", "primary"),
}
_TABLE: Final = re.compile(rf"\b(FROM|INTO) ({'|'.join(TABLES)})\b")
_PAYLOAD_BYTES: Final = "coalesce(octet_length(payload_txt), 0)::bigint + coalesce(octet_length(payload_bin), 0)"
_NEEDS_ESCAPE: Final = re.compile(rb"\\u0000|\xef\xbf\xbf")
_encode: Final = msgspec.json.Encoder().encode


class PostgresConnection:
    """See `SqlConnection`. Each statement commits by itself until `lock` is called. Raises psycopg's errors."""

    full_id = "coalesce(long_id, id)"
    stored_id = staticmethod(postgres_format.stored_id)

    def __init__(self, location: PostgresLocation) -> None:
        self.schema = location.schema
        self._timeout_ms = max(1, round(location.request_timeout_s * 1_000))
        self._pending: dict[Table, dict[Columns, bytes]] = {}
        self._pending_bytes = 0
        defaults = {
            name: value for name, (variable, value) in _DEFAULT_PARAMETERS.items() if variable not in os.environ
        }
        parameters = {"fallback_application_name": "exactlog", **defaults, **location.parameters}
        self._driver = psycopg.connect(
            psycopg.conninfo.make_conninfo(**parameters | {"client_encoding": "UTF8"}),
            autocommit=True,
            prepare_threshold=None,  # a plan that was cached for an empty table would be kept as the table grows
            cursor_factory=psycopg.RawCursor,
        )
        try:
            self._driver.adapters.register_loader("uuid", psycopg.types.string.TextLoader)
            self.server: object = self.execute("SELECT extract(epoch FROM pg_postmaster_start_time())")[0][0]
            self.execute(
                "SELECT set_config('synchronous_commit', 'on', false) "
                "WHERE current_setting('synchronous_commit') = 'off'"
            )
        except BaseException:
            self.close()
            raise

    @property
    def is_broken(self) -> bool:
        """Whether the connection is lost."""
        return self._driver.closed

    def run(self, work: Callable[["PostgresConnection"], _T]) -> _T:
        """Run a job, and commit its writes or roll them back."""
        try:
            result = work(self)
            self._flush()
            self._driver.commit()
        except BaseException:
            self._pending, self._pending_bytes = {}, 0
            try:
                self._driver.rollback()
            except psycopg.Error:  # the first error is raised, and the server rolls back when the connection ends
                self.close()
            raise
        return result

    def interrupt(self) -> None:
        """Break the connection from another thread, so that a job that waits for the server fails."""
        with suppress(OSError, psycopg.Error), socket.socket(fileno=os.dup(self._driver.fileno())) as duplicate:
            duplicate.shutdown(socket.SHUT_RDWR)

    def close(self) -> None:
        """Close the connection."""
        self._driver.close()

    def execute(self, statement: str, parameters: Columns = (), /) -> list[Columns]:
        """See `SqlConnection.execute`."""
        self._flush()
        cursor = self._driver.execute(_translated(statement, self.schema), _converted(parameters, escape_text))
        return [] if cursor.rownumber is None else [_converted(row, unescape_text) for row in cursor.fetchall()]

    def page(self, statement: str, parameters: Columns) -> tuple[Sequence[Columns], bool]:
        """See `SqlConnection.page`. The server cuts the page, so the rows after the size limit are not sent."""
        rows = self.execute(
            f"SELECT * FROM (SELECT *, sum({_PAYLOAD_BYTES}) OVER (ROWS UNBOUNDED PRECEDING) AS total "
            f"FROM ({statement} LIMIT {PAGE_ROWS_MAX}) AS ordered) AS summed "
            f"WHERE total - ({_PAYLOAD_BYTES}) < {PAGE_BYTES_MAX}",
            parameters,
        )
        return [row[:-1] for row in rows], bool(rows) and (len(rows) == PAGE_ROWS_MAX or rows[-1][-1] >= PAGE_BYTES_MAX)

    def put(self, table: Table, rows: Iterable[Columns]) -> None:
        """See `SqlConnection.put`. The rows are sent before the next statement or the commit."""
        for row in rows:
            encoded = _json_of(table, row)
            # One statement cannot write a key twice, so a later row replaces the earlier one here.
            self._pending.setdefault(table, {})[row[: table.key_length]] = encoded
            self._pending_bytes += len(encoded)
            if self._pending_bytes >= _INSERT_BYTES_MAX:
                self._flush()

    def lock(self, name: str) -> None:
        """See `SqlConnection.lock`. At a stricter isolation level, reads would miss the previous holder's writes."""
        self._driver.execute(
            "BEGIN ISOLATION LEVEL READ COMMITTED; "
            f"SET LOCAL idle_in_transaction_session_timeout = {STALL_MS_MAX}; "
            f"SET LOCAL tcp_user_timeout = {STALL_MS_MAX}; "  # for a client that stalls while it receives a result
            f"SET LOCAL statement_timeout = {self._timeout_ms}; "
            f"SELECT pg_advisory_xact_lock({lock_key(self.schema, name)})"
        )

    def _flush(self) -> None:
        pending, self._pending, self._pending_bytes = self._pending, {}, 0
        for table, rows in pending.items():
            self._driver.execute(_insert_statement(table, self.schema), (f"[{b','.join(rows.values()).decode()}]",))


def _json_of(table: Table, row: Columns) -> bytes:
    values = {name: value for name, value in zip(table.columns, row, strict=True) if value is not None}
    values["id"] = postgres_format.stored_id(row[1])
    if table is HEADS and values["id"] != row[1]:
        values["long_id"] = row[1]
    if "payload_bin" in values:
        values["payload_bin"] = f"\\x{values['payload_bin'].hex()}"
    encoded = _encode(values)
    if _NEEDS_ESCAPE.search(encoded):
        return _encode(dict(zip(values, _converted(values.values(), escape_text), strict=True)))
    return encoded


def _converted(values: Iterable[object], convert: Callable[[str], str]) -> Columns:
    return tuple([convert(value) if isinstance(value, str) else value for value in values])


@lru_cache(maxsize=256)
def _translated(statement: str, schema: str) -> str:
    """Qualify the table names and number the placeholders."""
    numbers = itertools.count(1)
    return re.sub(r"\?", lambda _: f"${next(numbers)}", _TABLE.sub(rf'\1 "{schema}".\2', statement))


@lru_cache(maxsize=256)
def _insert_statement(table: Table, schema: str) -> str:
    name = f'"{schema}".{table.name}'
    updates = ", ".join(f'"{column}" = excluded."{column}"' for column in table.columns[table.key_length :])
    return (
        f"INSERT INTO {name} SELECT * FROM json_populate_recordset(NULL::{name}, $1) "
        f"ON CONFLICT ({table.names(0, table.key_length)}) DO UPDATE SET {updates}"
    )
