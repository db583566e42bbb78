"""Removes the bytes of deleted rows from a SQLite file and its WAL file.

`PRAGMA secure_delete` is not enough. It misses the rows that were deleted before it was set, and the copies that
splitting a page leaves in its unused space. So the file is rebuilt.
"""

import sqlite3
import time
from collections.abc import Callable
from typing import Final

from exactlog.core.journal.errors import Retriable
from exactlog.journal.stores.sqlite_thread import SqliteThread

_CHECKPOINT_PAUSE_S: Final = 0.005


async def scrub_file(location: str, open_connection: Callable[[], sqlite3.Connection]) -> None:
    """Rebuild the file and empty its WAL file. Other writers wait meanwhile. Raises `Retriable`."""

    def scrub(connection: sqlite3.Connection) -> None:
        connection.execute("VACUUM")
        _empty_wal_file(location, connection)

    thread = SqliteThread(location, open_connection, is_writer=False)  # VACUUM cannot run in a transaction
    await thread.start()
    try:
        await thread.run(scrub)
    finally:
        await thread.close()


def _empty_wal_file(location: str, connection: sqlite3.Connection) -> None:
    """SQLite waits for readers and writers by itself, but never for another checkpoint, which any commit may start."""
    (timeout_ms,) = connection.execute("PRAGMA busy_timeout").fetchone()
    deadline = time.monotonic() + timeout_ms / 1000
    while True:
        is_busy, frames, _ = connection.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchone()
        if not is_busy:
            return
        if frames >= 0:  # this checkpoint has run
            raise Retriable(
                f"cannot empty the WAL file of {location}, because another connection keeps a transaction open",
                hint="end that transaction",
            )
        if time.monotonic() > deadline:
            raise Retriable(
                f"cannot empty the WAL file of {location}, because other connections have run checkpoints for "
                f"{timeout_ms} ms",
                hint="try again when the store is less busy",
            )
        time.sleep(_CHECKPOINT_PAUSE_S)
