"""The statements and error codes of PostgreSQL, for every driver.

Locks and settings last for one transaction, because a pooler may give the next one another session.
"""

import zlib
from typing import Final

IDLE_MS_MAX: Final = 30_000
"""The server ends a transaction that is idle for this long, because a stalled worker's locks block its successor."""
_SHARED_WAIT_MS: Final = 50
"""A concurrent batch waits this long for a row. The server would take a second to find a deadlock."""
_LOCK_SPACE: Final = 0x65786C70

OUTAGES: Final = ("08", "25P03", "25006", "40", "53", "55P03", "57", "58")
"""The SQLSTATEs of a lost connection, a standby, a deadlock, exhausted resources, a lock timeout and a shutdown."""
CONTENTION: Final = {"40001", "40P01", "55P03"}
"""A serialization failure, a deadlock and a lock timeout."""
DUPLICATES: Final = {"23505", "23P01"}
"""Violations of a unique and of an exclusion constraint."""
LIMITS: Final = {"25P03", "25P04", "53200", "53400", "57014"}
"""In a handler, these are not outages: it was too slow, or needed too many locks or too much space."""
DENIED: Final = "42501"

HAS_TABLE: Final = "SELECT 1 WHERE to_regclass(?) IS NOT NULL"
IDENTITY: Final = "SELECT current_database(), to_regclass(?)::oid"

NO_COMMIT: Final = "the handler must not commit, because exactlog commits"
FORBID_COMMIT: Final = f"DECLARE exactlog_guard CURSOR WITH HOLD FOR SELECT ('{NO_COMMIT}' || random())::int"
"""COMMIT evaluates the query of a holdable cursor, so it fails and rolls back until this cursor is closed."""
ALLOW_COMMIT: Final = "CLOSE exactlog_guard"

_LOCK_TIMEOUT_FIRST: Final = (
    "SELECT set_config('lock_timeout', "
    "(extract(epoch FROM current_setting('statement_timeout')::interval) * 500)::int::text, true) "
    "WHERE current_setting('lock_timeout') = '0'"
)
"""Ends a wait for a lock at half of any `statement_timeout`, so that a locked table is not blamed on the input."""


def isolation_level(*, is_exclusive: bool) -> str:
    """Return the level of a transaction. `isolation.py` gives the reasons."""
    return "READ COMMITTED" if is_exclusive else "REPEATABLE READ"


def opening_statements(lock: str, *, is_exclusive: bool) -> str:
    """Return the first statements of a transaction that holds a named lock."""
    key = f"{_LOCK_SPACE}, {zlib.crc32(lock.encode()) >> 1}"
    limit = f"SET LOCAL idle_in_transaction_session_timeout = {IDLE_MS_MAX}"
    if is_exclusive:
        return f"{limit}; SELECT pg_advisory_xact_lock({key}); {_LOCK_TIMEOUT_FIRST}"
    return f"{limit}; SELECT pg_advisory_xact_lock_shared({key}); SET LOCAL lock_timeout = {_SHARED_WAIT_MS}"
