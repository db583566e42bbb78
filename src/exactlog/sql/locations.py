"""Resolves a user's `database` argument, which is a URL or a SQLAlchemy engine."""

import inspect
import logging
import re
import sys
from collections.abc import Callable
from functools import cache
from typing import TYPE_CHECKING, Final, TypeGuard

from exactlog.core.journal.errors import JournalInputError
from exactlog.core.journal.validation import check_text
from exactlog.sql.database import Database
from exactlog.sql.errors import StoreUrlError
from exactlog.sql.postgres_location import POSTGRES_SCHEMES
from exactlog.sql.sqlite_database import SqliteDatabase

if TYPE_CHECKING:
    from sqlalchemy.ext.asyncio import AsyncEngine

_log = logging.getLogger(__name__)

URL_HINT: Final = "for example sqlite:///view.db or postgresql://USER@HOST:PORT/DATABASE"


def database_at(location: object) -> Database:
    """Return the database of a URL or an engine, without connecting to it.

    Raises:
        JournalInputError: the argument has another type, or the engine is not supported.
        StoreUrlError: the URL is malformed.
        DriverMissingError: psycopg is not installed.
    """
    if is_async_engine(location):
        from exactlog.sql import async_engine_database  # noqa: PLC0415  optional dependency

        return async_engine_database.async_engine_database(location)
    if not isinstance(location, str) and "sqlalchemy" in sys.modules:
        from exactlog.sql.engine_database import engine_database  # noqa: PLC0415  optional dependency

        return engine_database(location)
    url = check_text("database, which is a URL,", location)
    scheme, colon, rest = url.partition(":")
    if not colon:  # The text is not quoted, because it may be a connection string with a password.
        raise StoreUrlError("the database must be a URL, so put sqlite:/// before a file's path", hint=URL_HINT)
    scheme, _, driver = scheme.partition("+")  # an engine's URL also names a driver
    url = f"{scheme}:{rest}"
    if scheme == "sqlite" and ":memory:" not in rest:
        return SqliteDatabase(sqlite_path(url, rest))
    if scheme not in POSTGRES_SCHEMES:
        raise StoreUrlError("the database must be a SQLite file or a PostgreSQL URL", hint=URL_HINT)
    from exactlog.sql.postgres_database import PostgresDatabase  # noqa: PLC0415  optional dependency

    return PostgresDatabase(_with_libpq_options(url) if driver == "asyncpg" else url)


def _with_libpq_options(url: str) -> str:
    """Translate the options of an asyncpg engine's URL, so that an application can pass the same URL to both."""
    address, _, query = url.partition("?")
    options = (each for each in query.split("&") if not each.startswith("prepared_statement_cache_size="))
    return f"{address}?" + "&".join(re.sub(r"^ssl=", "sslmode=", each) for each in options)


def is_async_engine(database: object) -> TypeGuard["AsyncEngine"]:
    module = sys.modules.get("sqlalchemy.ext.asyncio")
    return module is not None and isinstance(database, module.AsyncEngine)


def check_are_async(**functions: Callable[..., object] | None) -> None:
    """Reject a plain function. It cannot await its statements, so the position would commit without them."""
    for what, function in functions.items():
        if function is not None and not any(map(inspect.iscoroutinefunction, (function, type(function).__call__))):
            raise JournalInputError(
                f"{what} must be an async function, because the database is an AsyncEngine",
                hint="define it with `async def`; `await db.run_sync(function)` calls blocking SQLAlchemy code",
            )


def sqlite_path(url: str, rest: str) -> str:
    path = rest
    if rest.startswith("//"):
        host, slash, path = rest.removeprefix("//").partition("/")
        if host or not slash:
            raise StoreUrlError(
                f"the store URL {url!r} has a host, but a SQLite file must be local", hint="sqlite:///journals.db"
            )
    if not path or path == "/":
        raise StoreUrlError(f"the store URL {url!r} has no file name", hint="sqlite:///journals.db")
    if "?" in path:
        _warn_once_about_options(path)
    return path


@cache
def _warn_once_about_options(path: str) -> None:
    """Only warn, because a file with the whole name may already hold data."""
    name = path.partition("?")[0]
    _log.warning(
        "a SQLite URL has no options, so the text from `?` on is part of the file's name, and %s itself is not used; "
        "remove that text, and rename the file if it has data",
        name,
    )
