"""The statements and error codes of PostgreSQL, for every driver."""

import re
from typing import Final

from exactlog.sql.errors import StoreAccessError

IDLE_MS_MAX: Final = 30_000
"""The server ends a transaction that is idle for this long, because a stalled worker's locks block its successor."""

SNAPSHOT_LEVELS: Final = {"repeatable read", "serializable"}

OUTAGES: Final = ("08", "25P03", "25006", "40", "53", "55P03", "57", "58")
"""The SQLSTATEs of a lost connection, a standby, a deadlock, exhausted resources, a lock timeout and a shutdown."""
CONFLICTS: Final = {"40001", "40P01"}
"""A serialization failure and a deadlock."""
LOCK_NOT_AVAILABLE: Final = "55P03"
LIMITS: Final = {"25P03", "25P04", "53200", "53400", "57014"}
"""In a handler, these are not outages: it was too slow, or needed too many locks or too much space."""
DENIED: Final = "42501"

HAS_TABLE: Final = "SELECT 1 WHERE to_regclass(?) IS NOT NULL"
IDENTITY: Final = "SELECT current_database(), to_regclass(?)::oid"

NO_COMMIT: Final = "the handler must not commit, because exactlog commits"
FORBID_COMMIT: Final = f"DECLARE exactlog_guard CURSOR WITH HOLD FOR SELECT ('{NO_COMMIT}' || random())::int"
"""COMMIT evaluates the query of a holdable cursor, so it fails and rolls back until this cursor is closed."""
ALLOW_COMMIT: Final = "CLOSE exactlog_guard"

_LOGIN: Final = "check the user, and the password in the URL, in PGPASSWORD or in ~/.pgpass"
_REJECTIONS: Final = (
    (r'database ".*" does not exist', "check the name, or create the database with `createdb`"),
    (r"authentication failed|no password supplied|role \".*\" (does not exist|is not permitted to log in)", _LOGIN),
    (r"pg_hba\.conf", "allow this host, user and database in the server's pg_hba.conf, or check sslmode"),
    (r"permission denied for database", "grant the user CONNECT on the database"),
    (r"certificate|does not support SSL", "check the options sslmode and sslrootcert, and the server's TLS settings"),
)
"""libpq reports a failed connection without an error code, so the cause is recognized by its English message."""


def cannot_connect(label: str, error: BaseException) -> str:
    """Return a driver's error of a failed connection as a one-line message."""
    return f"cannot connect to {label}: " + " ".join(str(error).split()).removeprefix("connection failed: ")


def rejected_login(label: str, error: BaseException) -> StoreAccessError | None:
    """Return the error to raise if a connection has failed for a reason that waiting does not end."""
    for pattern, hint in _REJECTIONS:
        if re.search(pattern, str(error)):
            return StoreAccessError(cannot_connect(label, error), hint=hint)
    return None
