"""Notices a handler's statement on another connection of its engine, which is outside the batch's transaction."""

import re
import warnings
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final

from sqlalchemy import Connection

from exactlog.sql.guard import Guard

OWN_OPTION: Final = "exactlog_database"
"""The execution option that marks exactlog's own connections. Its value is their `EngineDatabase`."""

_WRITE: Final = re.compile(r"\s*(INSERT|UPDATE|DELETE|MERGE|REPLACE)\b", re.IGNORECASE)
_READ: Final = re.compile(r"\bSELECT\b", re.IGNORECASE)
_REMEDY: Final = "use Session(db), or pass bind=db to the call of a sessionmaker that has no `binds`"
_WRITES_ELSEWHERE: Final = (
    "a handler writes through a connection of its own, so the write is applied again if the batch is repeated; "
    f"{_REMEDY}"
)
_READS_ELSEWHERE: Final = (
    f"a handler reads through another connection of the engine, so it misses the earlier writes of its batch; {_REMEDY}"
)

_lent: Final[ContextVar[Sequence[tuple[Connection, Guard, bool]]]] = ContextVar("exactlog_lent_connection", default=())
"""The arguments of the running `watching_for_bypasses`. It is emptied afterwards, because a task may inherit it."""


@contextmanager
def watching_for_bypasses(connection: Connection, guard: Guard, *, is_strict: bool) -> Iterator[None]:
    """Surround the calls of handlers. With `is_strict`, a write on another connection fails instead of warning."""
    lent = [(connection, guard, is_strict)]
    try:
        _lent.set(lent)
        yield
    finally:
        lent.clear()


def warn_if_bypassing(connection: Connection, _cursor: object, statement: str, *_: object) -> None:
    """Check one statement. This is a listener for an engine's `before_cursor_execute`."""
    for lent, guard, is_strict in _lent.get():
        if connection is lent or connection.engine is not lent.engine:
            continue
        if _WRITE.match(statement):
            if is_strict:
                raise RuntimeError(_WRITES_ELSEWHERE)
            warnings.warn(_WRITES_ELSEWHERE, RuntimeWarning, stacklevel=1)
        elif _READ.search(statement) and OWN_OPTION not in connection.get_execution_options():
            guard.warn_once(_READS_ELSEWHERE)
