"""Notices a handler's statement on another connection of its engine, which is outside the batch's transaction."""

import re
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final

from sqlalchemy import Connection

from exactlog.sql.guard import Guard
from exactlog.sql.unsaved_changes import has_open_session

OWN_OPTION: Final = "exactlog_database"
"""The execution option that marks exactlog's own connections. Its value is their `EngineDatabase`."""

_WRITE: Final = re.compile(r"\s*(INSERT|UPDATE|DELETE|MERGE|REPLACE)\b", re.IGNORECASE)
_READ: Final = re.compile(r"\bSELECT\b", re.IGNORECASE)
_REMEDY: Final = "use Session(db), or pass bind=db to the call of a sessionmaker that has no `binds`"
_WRITES_ELSEWHERE: Final = (
    "a handler writes through a connection of its own, so the write would be applied again if the batch is repeated; "
    f"{_REMEDY}"
)
_READS_ELSEWHERE: Final = (
    "a handler reads through another connection of the engine, so its calls may each commit alone, which is slow; "
    f"to be fast again, {_REMEDY}, or use a second engine for tables that the handler never writes"
)

_lent: Final[ContextVar[Sequence[tuple[Connection, Guard]]]] = ContextVar("exactlog_lent_connection", default=())
"""The arguments of the running `watching_for_bypasses`. It is emptied afterwards, because a task may inherit it."""


@contextmanager
def watching_for_bypasses(connection: Connection, guard: Guard) -> Iterator[None]:
    """Surround the calls of handlers. A write on another connection then fails."""
    lent = [(connection, guard)]
    try:
        _lent.set(lent)
        yield
    finally:
        lent.clear()


def check_statement(connection: Connection, _cursor: object, statement: str, *_: object) -> None:
    """Check one statement. This is a listener for an engine's `before_cursor_execute`."""
    for lent, guard in _lent.get():
        if connection is lent or connection.engine is not lent.engine:
            continue
        if _WRITE.match(statement):
            raise RuntimeError(_WRITES_ELSEWHERE)
        if _READ.search(statement) and OWN_OPTION not in connection.get_execution_options():
            guard.warn_once(_READS_ELSEWHERE)
            guard.outside_reads.note_read(has_open_session=has_open_session(lent))
