"""Runs a statement in the open transaction of an application's connection, whichever library it comes from.

Connections are recognized by their attributes, because no driver may be imported, and pools and tracers wrap them.
Each function takes a statement with `?` for its parameters, and returns whether it has written a row.
"""
# ruff: noqa: ANN401  the drivers' connections

from collections.abc import Awaitable, Callable, Sequence
from contextlib import closing
from functools import lru_cache, partial
from importlib import import_module
from inspect import iscoroutinefunction
from typing import Any, Final
from weakref import WeakSet

from exactlog.core.model.errors import ConfigError
from exactlog.eos.outbox.outbox_format import ROWS

type Execute = Callable[[str, Sequence[object]], bool]
type AsyncExecute = Callable[[str, Sequence[object]], Awaitable[bool]]

_kept_open: Final[WeakSet[object]] = WeakSet()


def is_async(db: Any) -> bool:
    return iscoroutinefunction(getattr(db, "commit", None)) or hasattr(db, "fetchval")


def blocking_executor(db: Any) -> tuple[str, Execute]:
    """Return a connection's dialect and its function. Raises `TypeError` or `ConfigError`."""
    if hasattr(db, "get_bind"):  # a Session
        db = _writing_connection(db() if callable(db) else db)  # a scoped one returns its current session
    if hasattr(db, "exec_driver_sql"):
        if not db.in_transaction():
            db.begin()  # as the statement would; a listener may then send BEGIN
        _check_transaction(is_open=_defers_commit(db.connection.dbapi_connection))
        if db.dialect.name == "sqlite" and db.in_nested_transaction() and _begins(db.connection.dbapi_connection):
            import_module("sqlalchemy.event").listen(db, "release_savepoint", _keep_open)
        return db.dialect.name, partial(_run_in_sqlalchemy, db)
    if hasattr(db, "in_atomic_block"):  # Django
        _check_transaction(is_open=db.in_atomic_block or not db.get_autocommit())
        return db.vendor, partial(_run_in_cursor, db.cursor, "%s")
    if not hasattr(db, "rollback") or not hasattr(db, "cursor"):
        raise _wrong_type(db)
    if hasattr(db, "get_transaction_status") and not _defers_commit(db):
        _run_in_cursor(db.cursor, "%s", "SELECT 1", ())  # psycopg2's `with connection:` begins at its first statement
    _check_transaction(is_open=_defers_commit(db))
    if hasattr(db, "in_transaction"):
        return "sqlite", partial(_run_in_cursor, db.cursor, "?")
    return "postgresql", partial(_run_in_cursor, _plain_cursors(db), "%s")


async def async_executor(db: Any) -> tuple[str, AsyncExecute]:
    """Like `blocking_executor`, for a connection that `is_async`."""
    if hasattr(db, "get_bind"):
        db = db() if callable(db) else db
    if hasattr(db, "run_sync"):  # SQLAlchemy
        dialect, execute = await db.run_sync(blocking_executor)
        return dialect, lambda statement, values: db.run_sync(lambda _: execute(statement, values))
    if hasattr(db, "fetchval"):
        if not hasattr(db, "is_in_transaction"):  # a pool
            raise _wrong_type(db)
        _check_transaction(is_open=db.is_in_transaction())
        return "postgresql", partial(_run_in_asyncpg, db)
    _check_transaction(is_open=_defers_commit(db))
    if hasattr(db, "in_transaction"):
        return "sqlite", partial(_run_in_async_cursor, db.cursor, "?")
    return "postgresql", partial(_run_in_async_cursor, _plain_cursors(db), "%s")


def _writing_connection(session: Any) -> Any:
    """Return the connection to which a SQLAlchemy session would flush a change."""
    binds = getattr(session, "binds", None) or getattr(session, "_Session__binds", {})  # private before 2.1
    if len(engines := {*binds.values(), session.bind} - {None}) > 1:
        raise ConfigError(
            "the session has several binds, so the record might commit without your change",
            hint='Pass the connection of the changed model: session.connection(bind_arguments={"mapper": Order}).',
        )
    # SQLAlchemy's recipe for a read replica looks at the statement, and its older form only at this attribute.
    was_flushing, session._flushing = session._flushing, True  # noqa: SLF001
    try:
        bind = session.get_bind(mapper=None, clause=_a_write())
    except import_module("sqlalchemy.exc").UnboundExecutionError:
        bind = next(iter(engines), None)
    finally:
        session._flushing = was_flushing  # noqa: SLF001
    return session.connection(bind_arguments={"bind": bind})


@lru_cache
def _a_write() -> object:
    return import_module("sqlalchemy").table(ROWS).update()


def _keep_open(db: Any, savepoint: str, _: object) -> None:
    """Keep the release of an outermost savepoint from committing SQLite's transaction.

    sqlite3 sends no BEGIN before a SAVEPOINT. If that came first, it is the transaction, and the outer rollback would
    find it committed. A release ends only the newest savepoint of its name, so a second one keeps the first open.
    """
    if db.get_nested_transaction()._previous_nested is None and db.get_transaction() not in _kept_open:  # noqa: SLF001
        _kept_open.add(db.get_transaction())
        db.exec_driver_sql(f"SAVEPOINT {savepoint}")


def _plain_cursors(db: Any) -> Callable[[], Any]:
    """Replace the row type of psycopg 3. Its cursor class stays, because a pooler may need that."""
    return partial(db.cursor, row_factory=lambda _: tuple) if hasattr(db, "pgconn") else db.cursor


def _run_in_sqlalchemy(db: Any, statement: str, values: Sequence[object]) -> bool:
    style = "?" if db.dialect.name == "sqlite" else "${}" if db.dialect.driver == "asyncpg" else "%s"
    with db.exec_driver_sql(_styled(statement, style), tuple(values)) as result:
        return bool(result.fetchall() if result.returns_rows else result.rowcount)


def _run_in_cursor(new_cursor: Callable[[], Any], style: str, statement: str, values: Sequence[object]) -> bool:
    with closing(new_cursor()) as cursor:
        cursor.execute(_styled(statement, "${}" if _is_raw(cursor.__class__) else style), values)
        # In psycopg's pipeline mode, only a fetch waits for the result.
        return bool(cursor.fetchall() if "RETURNING" in statement else cursor.rowcount)


async def _run_in_async_cursor(
    new_cursor: Callable[[], Any], style: str, statement: str, values: Sequence[object]
) -> bool:
    async with new_cursor() as cursor:
        await cursor.execute(_styled(statement, "${}" if _is_raw(cursor.__class__) else style), values)
        return bool(await cursor.fetchall() if "RETURNING" in statement else cursor.rowcount)


async def _run_in_asyncpg(db: Any, statement: str, values: Sequence[object]) -> bool:
    return not (await db.execute(_styled(statement, "${}"), *values)).endswith(" 0")


@lru_cache
def _is_raw(cursor_class: type) -> bool:
    """Return whether a cursor is one of psycopg's that take PostgreSQL's own placeholders."""
    return any(each.__name__ in {"RawCursor", "AsyncRawCursor"} for each in cursor_class.__mro__)


@lru_cache
def _styled(statement: str, style: str) -> str:
    return statement.replace("?", style).format(*range(1, statement.count("?") + 1))


def _defers_commit(connection: Any) -> bool:
    """Return whether a driver's connection, or SQLAlchemy's adapter of one, will not commit a write by itself."""
    driver = getattr(connection, "driver_connection", connection)
    if hasattr(driver, "in_transaction"):  # sqlite3 and aiosqlite
        return bool(driver.in_transaction or _begins(connection))
    return not connection.autocommit or bool(getattr(getattr(driver, "info", None), "transaction_status", 0))


def _begins(connection: Any) -> bool:
    """Return whether a SQLite connection begins transactions by itself, so that its program must commit them."""
    return connection.isolation_level is not None and getattr(connection, "autocommit", None) is not True


def _check_transaction(*, is_open: bool) -> None:
    if not is_open:
        raise ConfigError(
            "the connection is in autocommit mode and has no transaction, so the record would commit alone",
            hint="Send inside the transaction of your change, such as Django's `with transaction.atomic():`.",
        )


def _wrong_type(db: object) -> TypeError:
    return TypeError(f"db must be the connection or the session of your transaction, not {type(db).__name__}")
