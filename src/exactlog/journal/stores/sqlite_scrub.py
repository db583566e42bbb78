"""Removes the bytes of deleted rows from a SQLite file and its WAL file.

`PRAGMA secure_delete` is not enough. It misses the rows that were deleted before it was set, and the copies that
splitting a page leaves in its unused space. So the file is rebuilt.
"""

import sqlite3
from collections.abc import Callable

from exactlog.core.journal.errors import Retriable
from exactlog.journal.stores.sqlite_thread import SqliteThread


async def scrub_file(location: str, open_connection: Callable[[], sqlite3.Connection]) -> None:
    """Rebuild the file and empty its WAL file. Other writers wait meanwhile. Raises `Retriable`."""

    def scrub(connection: sqlite3.Connection) -> None:
        connection.execute("VACUUM")
        is_busy, _, _ = connection.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchone()
        if is_busy:
            raise Retriable(
                f"cannot empty the WAL file of {location}, because another connection keeps a transaction open",
                hint="end that transaction",
            )

    thread = SqliteThread(location, open_connection, is_writer=False)  # VACUUM cannot run in a transaction
    await thread.start()
    try:
        await thread.run(scrub)
    finally:
        await thread.close()
