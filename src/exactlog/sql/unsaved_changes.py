"""Finds a handler's SQLAlchemy `Session` that has changes and was neither committed nor rolled back.

Changes that were not flushed never reach the batch's transaction. They fail the handler's input. Flushed changes
commit with the batch, although a closed session discards them anywhere else. That is only logged, because a handler may
rely on it.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from sqlalchemy import Connection, event
from sqlalchemy.orm import Session, SessionTransaction

from exactlog.sql.guard import Guard

UNSAVED: Final = (
    "a handler did not commit its Session, so the database lacks its changes; "
    "use `with Session(db) as session, session.begin():`"
)
_ONLY_FLUSHED: Final = (
    "a handler's Session flushed changes and was neither committed nor rolled back, so they commit with the batch, or "
    "are lost if the Session ran in a savepoint; call session.commit() to keep them, or roll back a "
    "session.begin_nested() to discard them"
)

_sessions: Final[dict[object, dict[Session, bool]]] = {}
"""The sessions of each connection that a handler is using, and whether each has dropped a change."""
_flushes: Final[dict[object, set[SessionTransaction | None]]] = {}
"""For each such connection, the sessions' transactions and savepoints that have flushed and await a decision."""


@contextmanager
def watching_sessions(connection: Connection) -> Iterator[None]:
    forget_sessions(connection)
    try:
        yield
    finally:
        del _sessions[connection]
        del _flushes[connection]


def forget_sessions(connection: object) -> None:
    _sessions[connection] = {}
    _flushes[connection] = set()


def take_unsaved_changes(connection: object, guard: Guard) -> bool:
    """Return whether a session has lost changes since the last call, and log an undecided flush. It must be lent."""
    sessions = _sessions[connection]
    if _flushes[connection]:
        guard.warn_once(_ONLY_FLUSHED)
    forget_sessions(connection)
    return any(has_dropped or _has_pending_changes(session) for session, has_dropped in sessions.items())


def has_open_session(connection: object) -> bool:
    """Return whether the running call has a session on the connection that is in a transaction."""
    return any(session.in_transaction() for session in [*_sessions.get(connection, ())])


def _has_pending_changes(session: Session) -> bool:
    return bool(session.new or session.deleted or any(map(session.is_modified, session.dirty)))


def _record(session: Session, *, has_dropped: bool) -> None:
    if (sessions := _sessions.get(session.bind)) is not None:
        sessions[session] = has_dropped


@event.listens_for(Session, "after_transaction_create")
@event.listens_for(Session, "after_commit")
@event.listens_for(Session, "after_soft_rollback")
def _on_boundary(session: Session, *_: object) -> None:
    """Forget the changes that were dropped before a commit or by a rollback, because the handler chose that."""
    _record(session, has_dropped=False)


# A session has no event for `close`, which removes all its objects.
@event.listens_for(Session, "pending_to_transient", raw=True)  # the row may have been garbage collected
def _on_removal_of_new(session: Session, _state: object) -> None:
    _record(session, has_dropped=True)  # `is_modified` is false for a new row that has only default values


@event.listens_for(Session, "persistent_to_detached")
def _on_removal(session: Session, row: object) -> None:
    if session.bind in _sessions and row is not None and session.is_modified(row):
        _record(session, has_dropped=True)


@event.listens_for(Session, "after_flush")
def _on_flush(session: Session, _: object) -> None:
    if (flushes := _flushes.get(session.bind)) is not None:
        flushes.add(session.get_nested_transaction() or session.get_transaction())


@event.listens_for(Session, "after_commit")
def _on_commit(session: Session) -> None:
    if not session.in_nested_transaction():  # the commit of a savepoint leaves the decision to its session
        _on_decision(session, session.get_transaction())


@event.listens_for(Session, "after_soft_rollback")
def _on_decision(session: Session, decided: SessionTransaction | None) -> None:
    if flushes := _flushes.get(session.bind):
        flushes.difference_update([each for each in flushes if _is_within(each, decided)])


def _is_within(inner: SessionTransaction | None, outer: SessionTransaction | None) -> bool:
    return inner is not None and (inner is outer or _is_within(inner.parent, outer))
