"""Runs a statement in the open transaction of an application's connection, whichever library it comes from.

Connections are recognized by their attributes, because no driver may be imported, and pools and tracers wrap them.
Each function takes a statement with `?` for its parameters, and returns whether it has written a row.
"""
# ruff: noqa: ANN401  the drivers' connections

from collections.abc import Awaitable, Callable, Sequence
from contextlib import closing
from functools import lru_cache, partial
from inspect import iscoroutinefunction
from typing import Any, TypeAlias

from exactlog.core.model.errors import ConfigError

Execute: TypeAlias = Callable[[str, Sequence[object]], bool]
AsyncExecute: TypeAlias = Callable[[str, Sequence[object]], Awaitable[bool]]


def is_async(db: Any) -> bool:
    return iscoroutinefunction(getattr(db, "commit", None)) or hasattr(db, "fetchval")


def blocking_executor(db: Any) -> tuple[str, Execute]:
    """Return a connection's dialect and its function. Raises `TypeError` or `ConfigError`."""
    if hasattr(db, "get_bind"):  # a Session
        db = db.connection()
    if hasattr(db, "exec_driver_sql"):
        if not db.in_transaction():
            db.begin()  # as the statement would; a listener may then send BEGIN
        _check_transaction(is_open=_defers_commit(db.connection.dbapi_connection))
        return db.dialect.name, partial(_run_in_sqlalchemy, db)
    if hasattr(db, "in_atomic_block"):  # Django
        _check_transaction(is_open=db.in_atomic_block or not db.get_autocommit())
        return db.vendor, partial(_run_in_cursor, db, "%s")
    if not hasattr(db, "rollback") or not hasattr(db, "cursor"):
        raise _wrong_type(db)
    _check_transaction(is_open=_defers_commit(db))
    if hasattr(db, "in_transaction"):
        return "sqlite", partial(_run_in_cursor, db, "?")
    return "postgresql", partial(_run_in_cursor, db, "%s")


async def async_executor(db: Any) -> tuple[str, AsyncExecute]:
    """Like `blocking_executor`, for a connection that `is_async`."""
    if hasattr(db, "get_bind"):
        db = await db.connection()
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
        return "sqlite", partial(_run_in_async_cursor, db, "?")
    return "postgresql", partial(_run_in_async_cursor, db, "%s")


def _run_in_sqlalchemy(db: Any, statement: str, values: Sequence[object]) -> bool:
    style = "?" if db.dialect.name == "sqlite" else "${}" if db.dialect.driver == "asyncpg" else "%s"
    with db.exec_driver_sql(_styled(statement, style), tuple(values)) as result:
        return bool(result.fetchall() if result.returns_rows else result.rowcount)


def _run_in_cursor(db: Any, style: str, statement: str, values: Sequence[object]) -> bool:
    with closing(db.cursor()) as cursor:
        cursor.execute(_styled(statement, style), values)
        # In psycopg's pipeline mode, only a fetch waits for the result.
        return bool(cursor.fetchall() if "RETURNING" in statement else cursor.rowcount)


async def _run_in_async_cursor(db: Any, style: str, statement: str, values: Sequence[object]) -> bool:
    async with db.cursor() as cursor:
        await cursor.execute(_styled(statement, style), values)
        return bool(await cursor.fetchall() if "RETURNING" in statement else cursor.rowcount)


async def _run_in_asyncpg(db: Any, statement: str, values: Sequence[object]) -> bool:
    return not (await db.execute(_styled(statement, "${}"), *values)).endswith(" 0")


@lru_cache
def _styled(statement: str, style: str) -> str:
    return statement.replace("?", style).format(*range(1, statement.count("?") + 1))


def _defers_commit(connection: Any) -> bool:
    """Return whether a driver's connection, or SQLAlchemy's adapter of one, will not commit a write by itself."""
    driver = getattr(connection, "driver_connection", connection)
    if hasattr(driver, "in_transaction"):  # sqlite3 and aiosqlite
        begins = connection.isolation_level is not None and getattr(connection, "autocommit", None) is not True
        return bool(driver.in_transaction or begins)
    return not connection.autocommit or bool(getattr(getattr(driver, "info", None), "transaction_status", 0))


def _check_transaction(*, is_open: bool) -> None:
    if not is_open:
        raise ConfigError(
            "the connection is in autocommit mode and has no transaction, so the record would commit alone",
            hint="Send inside the transaction of your change, such as Django's `with transaction.atomic():`.",
        )


def _wrong_type(db: object) -> TypeError:
    return TypeError(f"db must be the connection or the session of your transaction, not {type(db).__name__}")
