"""Watches the statements and errors of one connection, including the errors that a handler catches or wraps.

The exception that leaves a handler does not show what happened to its transaction. A handler may catch a deadlock in a
savepoint and return, so the position would commit without its write. It may replace a lost connection's error with its
own, so a good input would be blamed. Or it may continue after a rollback, when each write would commit on its own.

Each driver's adapter therefore reports errors here before the handler sees them. Once the guard knows that the
transaction must not commit, `check` fails every further statement, and the batch, until the transaction is rolled back.
"""

import logging
import re
from math import inf
from time import monotonic
from typing import Final

from exactlog.core.journal.errors import Retriable
from exactlog.sql.errors import LockTimeoutError, SerializationError
from exactlog.sql.outside_reads import OutsideReads
from exactlog.sql.postgres_rules import CONFLICTS, FATAL_LIMITS, LOCK_NOT_AVAILABLE

LOCK_WAIT_MS_MAX: Final = 5_000
"""A worker ends a wait for a lock after this long, so that it can report the wait and notice a stop."""
ENDED: Final = (
    "the handler or one of its errors has ended the batch's transaction; it must not commit or roll back, "
    "and can continue after an error only with a savepoint"
)
UNFINISHED: Final = "the handler has left a stream or a COPY unfinished; it must read all rows, or close the iterator"

_ROLLBACK: Final = re.compile(r"\s*(ROLLBACK|RELEASE)\b", re.IGNORECASE)
_CLOCK_TOLERANCE: Final = 0.9


class Guard:
    """The state of a connection's transaction that its driver does not keep.

    Attributes:
        lock_wait_ms_max: a worker's longest wait for a lock, or None for other users of the database.
        own_timeout_s: a lock error after a wait of this length is due to exactlog's timeout. An earlier one is due to
            the application's NOWAIT or `lock_timeout`, so a handler may catch it.
        is_taking_turn: whether the transaction still waits for the workers' lock.
        isolation_level: PostgreSQL's name of the last batch's level, in lower case.
        scope: the role and the search path with which that batch began, or None in SQLite.
        has_ended: whether the transaction has ended while a handler had the connection.
        failure: why the transaction must be repeated, whatever the handler did about it.
        fatal_limit: the SQLSTATE of the time limit that has closed the connection, or an empty text. Every later error
            looks like an outage, but the same input would exceed the limit again.
        outside_reads: the handlers' reads through other connections of the engine.
    """

    def __init__(self, label: str) -> None:
        self.lock_wait_ms_max: int | None = None
        self.own_timeout_s = inf
        self.is_taking_turn = False
        self.isolation_level = ""
        self.scope: tuple[str, str] | None = None
        self.has_ended = False
        self.failure: Retriable | None = None
        self.fatal_limit = ""
        self.outside_reads = OutsideReads()
        self._label = label
        self._statement_began_at = inf
        self._owner = label
        self._logger = logging.getLogger(__name__)
        self._warnings: set[str] = set()

    def assign_to_worker(self, owner: str, logger: logging.Logger) -> None:
        """Limit the waits for locks, and log as a worker. Call it before the connection is first used."""
        self.lock_wait_ms_max = LOCK_WAIT_MS_MAX
        self._owner = owner
        self._logger = logger

    def reset(self) -> None:
        """Forget a transaction that was rolled back."""
        self.has_ended = False
        self.failure = None
        self.fatal_limit = ""

    def note_statement(self) -> None:
        self._statement_began_at = monotonic()

    def note_error(self, error: BaseException, sqlstate: str | None) -> None:
        if self.failure is not None:
            return
        waited_s = monotonic() - self._statement_began_at
        if sqlstate in CONFLICTS:
            self.failure = SerializationError(self._label, error)
        elif sqlstate in FATAL_LIMITS:
            self.fatal_limit = sqlstate
        elif sqlstate == LOCK_NOT_AVAILABLE and waited_s >= self.own_timeout_s * _CLOCK_TOLERANCE:
            self.failure = LockTimeoutError(self._label, error, is_for_turn=self.is_taking_turn)

    def check(self, statement: object = "") -> None:
        """Raise an error if the transaction cannot commit. A statement that only leaves a savepoint may still run."""
        if (self.failure is not None or self.has_ended) and not _ROLLBACK.match(str(statement)):
            raise self.failure or RuntimeError(ENDED)

    def warn_once(self, message: str) -> None:
        if message not in self._warnings:
            self._warnings.add(message)
            self._logger.warning("%s: %s", self._owner, message)
