"""Keeps a projection's positions in the SQL database that holds its view.

Each transaction starts with a compare-and-set on the partition's position row, which also locks that row. A worker
whose position is outdated therefore fails before its handler runs, whatever the consumer group believes. After an
unknown outcome, the row shows whether the transaction was committed.

Workers commit concurrently until a batch has to wait for a row. Batches lock shared rows in different orders and would
deadlock, so that worker then takes the projection's lock exclusively for a while, which makes all of them take turns.

A *marker* records that a projection has run, in case a migration drops the table. It is an SQL view of a constant:
migration tools compare only tables, and a view that depends on no table blocks no change to one.
"""

import logging
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from hashlib import sha256
from typing import Any, Final, Protocol, TypeVar
from uuid import uuid4

from msgspec.structs import replace

from exactlog.core.journal.errors import Fenced, Retriable
from exactlog.core.journal.projection_format import (
    HEADER_KEY,
    FailedEvent,
    Header,
    Progress,
    decode_header,
    decode_progress,
    encode_entry,
    encode_progress,
    position_key,
    set_aside_key,
)
from exactlog.journal.projections.log_changes import table_lost
from exactlog.journal.projections.postgres_rules import CONTENTION, LIMITS
from exactlog.journal.projections.target import (
    Call,
    ContentionError,
    Handler,
    HandlerRunner,
    RejectedError,
    Reset,
    checked_header,
    is_outage,
)
from exactlog.journal.scans.event_feed import SubscribedEvent
from exactlog.journal.stores.errors import StoreAccessError, StoreRejectedError

_log = logging.getLogger(__name__)

Result = TypeVar("Result")

_TAKE_TURNS_S: Final = 60.0

TABLE: Final = "exactlog_projections"
MARKER_PREFIX: Final = "exactlog_has_run_"
_CREATE: Final = """CREATE TABLE IF NOT EXISTS exactlog_projections (
    name TEXT NOT NULL, key TEXT NOT NULL, value TEXT NOT NULL, PRIMARY KEY (name, key)
)"""
_NAMES: Final = "SELECT name FROM exactlog_projections WHERE key = ?"
_ENTRIES: Final = "SELECT key, value FROM exactlog_projections WHERE name = ?"
_VALUE: Final = "SELECT value FROM exactlog_projections WHERE name = ? AND key = ?"
_LOCK_NEW: Final = "INSERT INTO exactlog_projections VALUES (?, ?, '') ON CONFLICT (name, key) DO NOTHING"
_LOCK: Final = "UPDATE exactlog_projections SET value = '' WHERE name = ? AND key = ? AND value = ?"
_PUT: Final = (
    "INSERT INTO exactlog_projections VALUES (?, ?, ?) ON CONFLICT (name, key) DO UPDATE SET value = excluded.value"
)
_REMOVE: Final = "DELETE FROM exactlog_projections WHERE name = ? AND key = ?"
_CLEAR: Final = "DELETE FROM exactlog_projections WHERE name = ?"


class Database(Protocol):
    """One connection to a SQL database. It is opened on first use, and again after `close`.

    Attributes:
        label: the database's name in messages, without a password.
        error: the base class of the driver's errors.
    """

    label: str
    error: type[Exception]

    def execute(self, statement: str, parameters: Sequence[str] = ()) -> Any:  # noqa: ANN401  the driver's cursor
        """Run a statement whose parameters are written as `?`, and return a cursor of tuples."""

    def runner(self, name: str) -> HandlerRunner:
        """Return a new runner, in which all other methods must be called."""

    def has_table(self, name: str = TABLE) -> bool:
        """Return whether a table or a view exists. This creates nothing."""

    def identity(self) -> str:
        """Return a text that differs between this database and a copy of it."""

    def transaction(self, lock: str, *, is_exclusive: bool) -> AbstractContextManager[None]:
        """Run a transaction that holds a named lock, either alone or shared with other such transactions."""

    def lent(self) -> AbstractContextManager[Any]:
        """Yield the driver's connection for user code, which cannot commit the open transaction."""

    def is_in_transaction(self) -> bool:
        """Return whether the transaction is still open and can commit."""

    def sqlstate(self, error: BaseException) -> str:
        """Return PostgreSQL's code of an error, or an empty text."""

    def is_outage(self, error: Exception) -> bool:
        """Return whether an error is due to the state of the database, and not to the statement."""

    def is_denied(self, error: Exception) -> bool:
        """Return whether an error is due to a missing right."""

    def close(self) -> None:
        """Close the connection, which rolls back an open transaction."""


class SqlTarget:
    """A `Target` in a SQL database."""

    def __init__(self, database: Database, name: str, reset: Reset | None = None) -> None:
        self._database = database
        self._name = name
        self._reset = reset
        self._marker = MARKER_PREFIX + sha256(name.encode()).hexdigest()[:16]
        self._runner = database.runner(name)
        self._takes_turns_until = 0.0

    async def open(self, new: Header, update: Callable[[Header], Header]) -> None:
        """See `Target`."""
        await self.check_positions()
        await self._run(partial(self._open, new, update))
        try:
            await self._run(self._create_marker)
        except StoreAccessError as error:  # a role may use only the tables that migrations have created
            if self._reset is None:
                _log.warning(
                    "projection %s cannot notice a loss of its positions until it has run once with the right to "
                    "create a view: %s",
                    self._name,
                    error.__cause__,
                )

    async def check_positions(self) -> None:
        """Raise `CursorMismatch` if `has_lost_positions`."""
        if await self.has_lost_positions():
            raise table_lost(self._name, self._database.label)

    async def has_lost_positions(self) -> bool:
        """Return whether the projection has run, lacks its positions, and has no `reset` to start afresh."""
        # The marker is read first, because it is created after the header.
        return self._reset is None and await self._run(lambda: self._has_marker() and self._header() is None)

    async def group(self) -> str | None:
        """See `Target`. Two databases never share a group, because each would get only some of the partitions."""
        header = await self._run(self._header)
        if header is None:
            return None
        identity = await self._run(self._database.identity)
        digest = sha256(f"{decode_header(header).id} {identity}".encode()).hexdigest()
        return f"projection-{self._name}-{digest[:12]}"

    async def delete(self, topic: str) -> None:  # noqa: ARG002
        """See `Target`. The view stays."""
        await self._run(self._delete)

    async def claim(self, partition: int) -> "_SqlClaim":
        """See `Target`."""
        return _SqlClaim(self, partition, await self.value(position_key(partition)))

    async def resolve(self, failed: FailedEvent, apply: Callable[[Call], None]) -> None:
        """See `Target`."""
        await self._run(partial(self._resolve, failed, apply))

    async def rebuild(self, new: Header) -> None:
        """See `Target`. The view is emptied in the same transaction."""
        await self._run(partial(self._rebuild, new))

    async def entries(self) -> dict[str, str]:
        """See `Target`."""
        return dict(await self._run(partial(self._rows, _ENTRIES, self._name)))

    async def names(self) -> list[str]:
        """See `Target`."""
        return sorted(name for (name,) in await self._run(partial(self._rows, _NAMES, HEADER_KEY)))

    async def aclose(self) -> None:
        """See `Target`."""
        await self._runner.close(self._database.close)

    async def value(self, key: str) -> str | None:
        """Return one stored entry."""
        return await self._run(partial(self._value, key))

    async def commit(
        self, partition: int, expected: str | None, apply: Callable[[Call], Progress], set_aside: FailedEvent | None
    ) -> str:
        """Commit as `Claim.commit` does if a partition's entry is the expected one, and return its new entry."""
        commit = partial(self._commit, partition, expected, apply, set_aside)
        if time.monotonic() >= self._takes_turns_until:
            try:
                return await self._run(partial(commit, is_exclusive=False))
            except ContentionError:
                self._takes_turns_until = time.monotonic() + _TAKE_TURNS_S
        return await self._run(partial(commit, is_exclusive=True))

    async def _run(self, work: Callable[[], Result]) -> Result:
        def translated() -> Result:
            database = self._database
            try:
                return work()
            except BaseException as error:
                is_temporary = isinstance(error, Exception) and database.is_outage(error)
                database.close()  # a handler may have left it in any state
                if database.sqlstate(error) in CONTENTION:
                    raise ContentionError(f"{database.label}: {error}", hint="check what locks the view") from error
                if is_temporary:
                    raise Retriable(
                        f"{database.label}: {error}", hint="check that the database is available"
                    ) from error
                if isinstance(error, database.error):
                    raise (StoreAccessError if database.is_denied(error) else StoreRejectedError)(
                        f"projection {self._name} cannot use {database.label}: {error}",
                        hint=f"check the URL, and the right to create, read and write the view and {TABLE}",
                    ) from error
                raise

        return await self._runner.run(translated)

    # --- in the runner ------------------------------------------------------------------------------------------------

    def _rows(self, statement: str, parameter: str) -> list[tuple[Any, ...]]:
        return list(self._database.execute(statement, [parameter])) if self._database.has_table() else []

    def _value(self, key: str) -> str | None:
        rows = self._database.execute(_VALUE, [self._name, key]).fetchall()
        return rows[0][0] if rows else None

    def _header(self) -> str | None:
        return self._value(HEADER_KEY) if self._database.has_table() else None

    def _has_marker(self) -> bool:
        return self._database.has_table(self._marker)

    def _create_marker(self) -> None:
        if self._has_marker():
            return
        with self._locked_header() as stored:
            if stored is not None and not self._has_marker():
                # `check_name` allows no character that would need escaping.
                self._database.execute(f"CREATE VIEW {self._marker} AS SELECT '{self._name}' AS projection")

    def _open(self, new: Header, update: Callable[[Header], Header]) -> None:
        def updated(stored: str) -> str:
            return encode_entry(update(checked_header(stored, name=self._name, topic=new.topic)))

        stored = self._header()
        if stored is not None and updated(stored) == stored:
            return
        with self._locked_header() as stored:
            if stored is None:
                self._start(replace(new, id=uuid4().hex))
            else:
                self._database.execute(_PUT, [self._name, HEADER_KEY, updated(stored)])

    def _rebuild(self, new: Header) -> None:
        with self._locked_header() as stored:
            self._start(replace(new, id=uuid4().hex if stored is None else decode_header(stored).id))

    def _delete(self) -> None:
        if self._header() is None and not self._has_marker():
            return
        with self._database.transaction(self._name, is_exclusive=True):
            if self._database.has_table():
                self._database.execute(_CLEAR, [self._name])
            self._database.execute(f"DROP VIEW IF EXISTS {self._marker}")

    def _resolve(self, failed: FailedEvent, apply: Callable[[Call], None]) -> None:
        with self._database.transaction(self._name, is_exclusive=True):
            if self._database.execute(_REMOVE, [self._name, set_aside_key(failed)]).rowcount == 1:
                self._with_handlers(apply)

    @contextmanager
    def _locked_header(self) -> Iterator[str | None]:
        """Yield the stored header in a transaction that excludes all workers."""
        database = self._database
        if not database.has_table():
            with database.transaction("", is_exclusive=True):
                database.execute(_CREATE)
        with database.transaction(self._name, is_exclusive=True):
            yield self._value(HEADER_KEY)

    def _start(self, header: Header) -> None:
        """Give the projection an empty view and no positions."""
        if self._reset is not None:
            with self._database.lent() as connection, self._rejecting():
                self._finish(self._reset(connection))
            if not self._database.has_table():  # `reset` may drop all tables of a MetaData that includes ours
                self._database.execute(_CREATE)
        self._database.execute(_CLEAR, [self._name])
        self._database.execute(_PUT, [self._name, HEADER_KEY, encode_entry(header)])

    def _commit(
        self,
        partition: int,
        expected: str | None,
        apply: Callable[[Call], Progress],
        set_aside: FailedEvent | None,
        *,
        is_exclusive: bool,
    ) -> str:
        database = self._database
        key = position_key(partition)
        with database.transaction(self._name, is_exclusive=is_exclusive):
            row = [self._name, key]
            locked = database.execute(_LOCK_NEW, row) if expected is None else database.execute(_LOCK, [*row, expected])
            if locked.rowcount != 1:
                raise Fenced(f"another worker has moved the position of projection {self._name}")
            entries = encode_progress(partition, self._with_handlers(apply), set_aside)
            for entry in entries.items():
                database.execute(_PUT, [self._name, *entry])
        return entries[key]

    def _with_handlers(self, apply: Callable[[Call], Result]) -> Result:
        with self._database.lent() as connection, self._rejecting():

            def call(handler: Handler, event: SubscribedEvent) -> None:
                self._finish(handler(event, connection))

            return apply(call)

    def _finish(self, result: object) -> None:
        self._runner.finish(result)
        if not self._database.is_in_transaction():
            self._database.execute("SELECT 1")  # raises the driver's error if the connection was lost
            raise RuntimeError("the handler has ended the projection's transaction; it must not commit or roll back")

    @contextmanager
    def _rejecting(self) -> Iterator[None]:
        """Blame user code for an error, unless an outage or a missing right has caused it."""
        try:
            yield
        except Exception as error:
            if self._database.sqlstate(error) in LIMITS:
                raise RejectedError(error, is_limit=True) from error
            if is_outage(error) or self._database.is_outage(error) or self._database.is_denied(error):
                raise
            raise RejectedError(error) from error


class _SqlClaim:
    """A `Claim` that holds for as long as the partition's row is unchanged."""

    def __init__(self, target: SqlTarget, partition: int, stored: str | None) -> None:
        self.progress = decode_progress(stored)
        self._target = target
        self._partition = partition
        self._stored = stored

    async def is_current(self) -> bool:
        return await self._target.value(position_key(self._partition)) == self._stored

    async def commit(self, apply: Callable[[Call], Progress], set_aside: FailedEvent | None = None) -> None:
        self._stored = await self._target.commit(self._partition, self._stored, apply, set_aside)
        self.progress = decode_progress(self._stored)

    async def release(self) -> None:
        """Do nothing, because the claim holds no lock between transactions."""
