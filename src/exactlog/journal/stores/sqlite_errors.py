"""Translates SQLite errors into exactlog errors."""

import sqlite3
from typing import Final

from exactlog.core.journal.errors import Retriable
from exactlog.core.model.errors import DamageError
from exactlog.journal.stores.errors import StoreRejectedError

_TRANSIENT: Final = {
    sqlite3.SQLITE_BUSY: "another process is writing to the file; try again later",
    sqlite3.SQLITE_LOCKED: "another process is writing to the file; try again later",
    sqlite3.SQLITE_PROTOCOL: "another process is writing to the file; try again later",
    sqlite3.SQLITE_FULL: "free some disk space",
    sqlite3.SQLITE_NOMEM: "free some memory",
    sqlite3.SQLITE_IOERR: "check the disk for errors",
    sqlite3.SQLITE_CANTOPEN: "check that the directory exists and is writable",
    sqlite3.SQLITE_READONLY: "check that the file and its directory are writable",
    sqlite3.SQLITE_PERM: "check that the file and its directory are writable",
}
"""The result codes after which a retry may succeed, with a hint for each."""
_CORRUPTION: Final = {sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB}


def translate_error(error: sqlite3.Error, path: str) -> Retriable | DamageError | StoreRejectedError | None:
    """Return the error to raise, or None if the SQLite error indicates a bug and should be raised as it is."""
    code = getattr(error, "sqlite_errorcode", sqlite3.SQLITE_ERROR) & 0xFF
    if code in _TRANSIENT:
        return Retriable(f"{path}: {error}", hint=_TRANSIENT[code])
    if code in _CORRUPTION:
        return DamageError(
            f"{path}: {error}",
            hint="keep this file for its snapshots, and restore a backup or replicate the log into a new file",
        )
    if code == sqlite3.SQLITE_TOOBIG:
        return StoreRejectedError(f"{path}: {error}", hint="store a smaller value")
    return None
