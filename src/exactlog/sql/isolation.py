"""Decides whether the batches of several workers run concurrently or take turns.

In PostgreSQL, a *concurrent* batch shares the workers' lock and uses REPEATABLE READ. It fails if it writes a row that
another batch has changed since its snapshot, so no update is lost. SERIALIZABLE would also prevent write skew, but it
locks whole index pages and small tables, so batches with independent rows would fail too.

An *exclusive* batch holds the lock alone. It uses READ COMMITTED, because a snapshot would be taken before the wait for
the lock, and would lack the previous holder's writes. In SQLite, every batch is exclusive.
"""

import re
import time
from typing import Final

from exactlog.sql.database import Database
from exactlog.sql.errors import ContentionError
from exactlog.sql.postgres_rules import CONTENTION, DUPLICATES

_TAKE_TURNS_S: Final = 60.0
_EXPLICIT_LOCK: Final = re.compile(
    r"\b(FOR\s+(NO\s+KEY\s+)?(UPDATE|SHARE)\b|pg_(try_)?advisory_)|(^|;)\s*LOCK\b", re.IGNORECASE
)


class Turns:
    """Chooses the kind of one worker's next batch."""

    def __init__(self, database: Database) -> None:
        self._is_always_exclusive = database.dialect == "sqlite"
        self._exclusive_until = 0.0

    @property
    def is_exclusive(self) -> bool:
        """Whether the next batch must be exclusive."""
        return self._is_always_exclusive or time.monotonic() < self._exclusive_until

    def note_failure(self) -> None:
        """Take turns for a while, after a concurrent batch has raised `ContentionError` or `RejectedError`.

        The caller repeats the batch before it blames the input, because another worker can cause any error of a
        handler, such as a duplicate key.
        """
        self._exclusive_until = time.monotonic() + _TAKE_TURNS_S


class SnapshotGuard:
    """Fails a concurrent batch whose handler expects to see rows that are newer than the batch's snapshot.

    A handler expects that after it has taken a lock, or has caught a conflict in a savepoint. For example, an UPDATE
    after a duplicate INSERT would match no row, and PostgreSQL would report no error.
    """

    def __init__(self) -> None:
        self._is_concurrent = False
        self._reason = ""

    def begin(self, *, is_exclusive: bool) -> None:
        """Start watching a transaction, after it has taken the workers' lock."""
        self._is_concurrent = not is_exclusive
        self._reason = ""

    def note_statement(self, statement: str) -> None:
        if self._is_concurrent and _EXPLICIT_LOCK.search(statement):
            self._reason = "has taken a lock"

    def note_error(self, sqlstate: str | None) -> None:
        if self._is_concurrent and sqlstate in CONTENTION | DUPLICATES:
            self._reason = "has caught a conflict"

    def check(self) -> None:
        """Raise `ContentionError` if the transaction must not commit."""
        if self._reason:
            raise ContentionError(f"the handler {self._reason}, so its batch must run alone")
