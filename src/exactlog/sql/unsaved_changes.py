"""Finds a handler's SQLAlchemy `Session` whose changes never reach the batch's transaction.

A projection only warns, because its handler may close a session to discard changes on purpose.
"""

import warnings
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from sqlalchemy import Connection, event
from sqlalchemy.orm import Session
from sqlalchemy.orm.attributes import instance_state

UNSAVED: Final = (
    "a handler did not commit its Session, so the database lacks its changes; "
    "use `with Session(db) as session, session.begin():`"
)

_sessions: Final[dict[object, dict[Session, bool]]] = {}
"""The sessions of each connection that a handler is using, and whether each has dropped a change."""


@contextmanager
def warning_about_unsaved_changes(connection: Connection) -> Iterator[None]:
    _sessions[connection] = {}
    try:
        yield
        if take_unsaved_changes(connection):
            warnings.warn(UNSAVED, RuntimeWarning, stacklevel=1)
    finally:
        del _sessions[connection]


def take_unsaved_changes(connection: object) -> bool:
    """Return whether a session has lost changes since the last call. The connection must be lent."""
    sessions, _sessions[connection] = _sessions[connection], {}
    return any(has_dropped or _has_pending_changes(session) for session, has_dropped in sessions.items())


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
@event.listens_for(Session, "pending_to_transient")
@event.listens_for(Session, "persistent_to_detached")
def _on_removal(session: Session, row: object) -> None:
    if session.bind in _sessions and row is not None and instance_state(row).modified:
        _record(session, has_dropped=True)
