"""The ORM session that one call of a handler gets as `transaction.session`.

It joins the batch's SQL transaction, so its commit only sends its changes. No session outlasts its call, because its
objects would keep values that the rollback of a later call has removed.
"""

import sys
from typing import Any, Final

from exactlog.core.model.errors import ConfigError

# ruff: noqa: ANN401, PLC0415  SQLAlchemy is optional, and its async part needs greenlet

_sessions: Final[dict[object, Any]] = {}
"""The session of each lent connection whose running call has asked for one."""


def session_of(connection: Any) -> Any:
    """Return the running call's `Session` or `AsyncSession`. Raises `ConfigError`."""
    if (session := _sessions.get(connection)) is not None:
        return session
    if hasattr(connection, "sync_connection"):
        from sqlalchemy.ext.asyncio import AsyncSession

        session = AsyncSession(connection, expire_on_commit=False, join_transaction_mode="rollback_only")
    elif "sqlalchemy" in sys.modules and isinstance(connection, sys.modules["sqlalchemy"].Connection):
        from sqlalchemy.orm import Session

        session = Session(connection, expire_on_commit=False, join_transaction_mode="rollback_only")
    else:
        raise ConfigError(
            "transaction.session needs a SQLAlchemy engine, and the processor's database is a URL",
            hint="Pass database=create_engine(URL), or use transaction.db.",
        )
    _sessions[connection] = session
    return session


def save_session(connection: object) -> None:
    """Send the changes of a call that has returned. For an async session, the caller must run in a greenlet."""
    if _sessions and (session := _sessions.pop(connection, None)) is not None:
        with getattr(session, "sync_session", session) as blocking:
            blocking.commit()


def drop_session(connection: object) -> None:
    """Forget a failed call's session. The rollback of the call's savepoint removes what it has sent."""
    _sessions.pop(connection, None)
