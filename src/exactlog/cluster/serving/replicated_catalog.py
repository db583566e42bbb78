"""A member's catalog is kept in memory. On the leader, each change replaces `catalog.db` on all members."""

import sqlite3
import tempfile
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

from exactlog.cluster.serving.replicated_filesystem import ReplicatedFilesystem
from exactlog.core.cluster.replication_log_format import Put
from exactlog.core.model.errors import DamageError
from exactlog.storage.catalog.catalog import CATALOG_NAME, Catalog, open_catalog_copy
from exactlog.storage.fs.filesystem import Filesystem
from exactlog.storage.runtime import Runtime


class CatalogCopy(Catalog):
    """An in-memory copy of a member's catalog.

    Raises:
        DamageError: the file is corrupt.
        OSError: the file cannot be read.
    """

    def __init__(self, filesystem: Filesystem, root: str) -> None:
        content = filesystem.read_file(f"{root}/{CATALOG_NAME}")
        super().__init__(None, allow_member=True)
        self._path = f"{root}/{CATALOG_NAME}"
        try:
            with open_catalog_copy(content) as stored:
                _copy(stored, self._connection)
            self._check_format()
        except sqlite3.DatabaseError as error:
            self._connection.close()
            raise DamageError(f"{self._path}: cannot open the catalog: {error}") from error
        except BaseException:
            self._connection.close()
            raise


class ReplicatedCatalog(CatalogCopy):
    """A `Catalog` whose changes are committed by the cluster before their calls return.

    Producer id blocks and the owner epoch are replicated like topics, so no later leader assigns one of them again.
    """

    def __init__(self, filesystem: ReplicatedFilesystem, root: str, runtime: Runtime) -> None:
        super().__init__(filesystem, root)
        self._filesystem = filesystem
        self._lock = runtime.lock()  # its holder waits for the member's other threads
        self._replicated_changes = self._connection.total_changes

    @contextmanager
    def _locked(self) -> Iterator[None]:
        with super()._locked():
            yield
            if self._connection.total_changes != self._replicated_changes:
                self._filesystem.commit([Put(CATALOG_NAME, _serialize(self._connection))])
                self._replicated_changes = self._connection.total_changes

    def close(self) -> None:
        with self._lock:
            self._connection.close()


def _copy(source: sqlite3.Connection, target: sqlite3.Connection) -> None:
    # A tracer replaces a connection with a proxy, which `backup` rejects. Its cursors have the real connection.
    source.backup(target.cursor().connection)


def _serialize(connection: sqlite3.Connection) -> bytes:
    if hasattr(connection, "serialize"):  # SQLite 3.36 or later
        return connection.serialize()
    with tempfile.TemporaryDirectory(prefix="exactlog-catalog-") as directory:
        path = Path(directory, CATALOG_NAME)
        with closing(sqlite3.connect(path)) as copy:
            _copy(connection, copy)
        return path.read_bytes()
