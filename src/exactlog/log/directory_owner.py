"""Ownership of a data directory, shared by all writable handles in one process.

The process locks the directory when it opens its first partition for writing, and unlocks it when it closes the last.
All handles on a partition share one writer, and each holds a claim on it. Garbage collection of a handle drops its
claim.

A commit journal that a broker left behind is replayed first. Its files stay for the broker's next startup.
"""

import os
import threading
import uuid
from typing import Final
from weakref import WeakSet, WeakValueDictionary

from exactlog.concurrency.interrupts import CloseGuard, despite_interrupt
from exactlog.core.config.topic_configs import TopicConfig
from exactlog.core.model.errors import NotFoundError
from exactlog.core.model.limits import OPEN_FILES_MAX
from exactlog.log.errors import InvalidArgumentError
from exactlog.log.table_location import (
    DEFAULTS,
    CatalogSnapshot,
    TableIdentity,
    identify_table,
    parse_new_partition_name,
    read_catalog,
)
from exactlog.log.table_writer import Ownership, TableWriter
from exactlog.node.clock import SystemClock
from exactlog.storage.deltalog.table_owner import find_owner
from exactlog.storage.deltalog.table_reader import TableReader
from exactlog.storage.engines.commit_journal_replay import replay_commit_journal
from exactlog.storage.engines.files_engine import FilesEngine
from exactlog.storage.fs.directory_lock import DirectoryLock
from exactlog.storage.fs.filesystem import Filesystem, OsFilesystem
from exactlog.storage.fs.open_files import OpenFiles
from exactlog.storage.offline.store import offline_store
from exactlog.storage.partition_store import PartitionStore

_FIRST_EPOCH: Final = 0

TABLE_CALLS: Final = CloseGuard()
"""Guards every call that takes a writer's lock or an owner's. There is one for all tables, because they share locks."""


class Claim:
    """One handle's reference to a partition, which keeps the partition open and the data directory locked.

    Attributes:
        writer: the partition's shared writer.
    """

    def __init__(self, owner: DirectoryOwner, name: str, writer: TableWriter) -> None:
        self.writer = writer
        self._owner = owner
        self._name = name

    def release(self) -> None:
        """Release the claim. A partition's last claim closes it, and a data directory's last claim unlocks it."""
        with _owned.lock:
            if self._owner.ownership.is_ours:
                self._owner.drop(self._name, self)


class DirectoryOwner:
    """This process's lock on one data directory, and the partitions that are open for writing in it.

    Args:
        root: the data directory. It is created if it is missing.
        filesystem: None for the operating system's. Any other file system is private, so it has no lock and no catalog.

    Raises:
        DirectoryLockedError: another process owns the directory.
        DamageError: the catalog or the commit journal cannot be read.
    """

    def __init__(self, root: str, filesystem: Filesystem | None) -> None:
        self.ownership = Ownership(root)
        self._root = root
        self._filesystem = OsFilesystem() if filesystem is None else filesystem
        self._clock = SystemClock()
        self._writers: dict[str, tuple[TableWriter, WeakSet[Claim]]] = {}
        _make_directories_durably(self._filesystem, root)
        self._lock = DirectoryLock(root) if filesystem is None else None
        try:
            self._open_files = OpenFiles(self._filesystem, files_max=OPEN_FILES_MAX)
            self._engine = FilesEngine(self._filesystem, self._open_files)
            self._catalog = read_catalog(root) if filesystem is None else None
            self._journal = replay_commit_journal(self._filesystem, root)
        except BaseException:
            self._unlock()  # do not wait for garbage collection: the traceback keeps this object alive
            raise

    def claim(self, name: str) -> Claim:
        """Claim the partition with this directory name, opening or creating it if necessary.

        Raises:
            InvalidArgumentError, NotFoundError: a partition with this name cannot be opened here.
            DamageError: opening it would lose acknowledged records.
            PartitionStoppedError: a sync failed in this data directory.
        """
        try:
            self.ownership.check()
            self._close_dropped()
            if name not in self._writers:
                self._writers[name] = self._open(name), WeakSet()
            writer, claims = self._writers[name]
            claim = Claim(self, name, writer)
            claims.add(claim)
            return claim
        finally:
            self._close_if_unused()

    def drop(self, name: str, claim: Claim) -> None:
        """Remove a claim, and close whatever is no longer claimed. A second call completes an interrupted one."""
        if name in self._writers:
            self._writers[name][1].discard(claim)
        try:
            self._close_dropped()
        finally:
            self._close_if_unused()

    def _close_dropped(self) -> None:
        for name, (writer, claims) in list(self._writers.items()):
            if not claims:
                del self._writers[name]
                writer.close()

    def _close_if_unused(self) -> None:
        if not self._writers:
            despite_interrupt(self._close)

    def _close(self) -> None:
        _owned.forget(self)  # first, so that no later claim gets an owner without a lock
        self._engine.close()
        self._unlock()

    def _unlock(self) -> None:
        if self._lock is not None:
            self._lock.release()

    def _open(self, name: str) -> TableWriter:
        identity, catalog = self._locate(name)
        log = self._store(identity.leader_epoch, catalog).open(
            identity.topic_partition, identity.topic_id, identity.config
        )
        return TableWriter(
            log,
            identity.config,
            ownership=self.ownership,
            engine=self._engine,
            open_files=self._open_files,
            clock=self._clock,
        )

    def _locate(self, name: str) -> tuple[TableIdentity, CatalogSnapshot | None]:
        """Identify a partition and the catalog that it belongs to. Without a catalog, create it if it is missing.

        A table that this library created belongs to no catalog, even after a broker has created one next to it. It
        keeps its own topic id, configuration, node id and sequence of leader epochs.
        """
        directory = f"{self._root}/{name}"
        exists = self._filesystem.exists(directory) and bool(self._filesystem.list_names(directory))
        if exists and name not in self._filesystem.list_names(self._root):
            # On a case-insensitive file system (the default on macOS), this would be a second writer of that table.
            raise InvalidArgumentError(
                f"cannot open {directory}: the file system ignores case, and another table has this name",
                hint="spell the name exactly as the existing directory does, or choose another topic name",
            )
        if self._catalog is None:
            if not exists:
                self._create(name)
        else:
            try:
                return self._catalog.identify(name), self._catalog
            except NotFoundError:
                if not exists or find_owner(self._filesystem, directory) in self._catalog.topic_ids:
                    raise  # no such table, or the remains of a topic that the broker will clean up
        return identify_table(name, TableReader(self._filesystem, directory).snapshot()), None

    def _create(self, name: str) -> None:
        topic_partition = parse_new_partition_name(name)
        store = self._store(_FIRST_EPOCH, None)
        store.prepare()
        store.create(topic_partition, uuid.uuid4(), config=TopicConfig(), created_ms=self._clock.now_ms())
        store.sync_root()

    def _store(self, leader_epoch: int, catalog: CatalogSnapshot | None) -> PartitionStore:
        return offline_store(
            self._filesystem,
            self._root,
            self._open_files,
            self._clock,
            self._journal,
            node_id=DEFAULTS.node_id if catalog is None else catalog.node_id,
            leader_epoch=leader_epoch,
            boot_epoch=None if catalog is None else catalog.boot_epoch,
            on_sync_failed=self.ownership.fail,
        )


class _Owned:
    """The data directories that this process owns."""

    def __init__(self) -> None:
        self.forget_all()

    def forget_all(self) -> None:
        """Reset to owning nothing. A forked child does not inherit its parent's directories."""
        self.lock = threading.Lock()
        self._owners: WeakValueDictionary[tuple[int, str], DirectoryOwner] = WeakValueDictionary()

    def owner_of(self, root: str, filesystem: Filesystem | None) -> DirectoryOwner:
        """Return this process's owner of a data directory, locking the directory if necessary."""
        key = (id(filesystem), root)
        owner = self._owners.get(key)
        if owner is None:
            owner = self._owners[key] = DirectoryOwner(root, filesystem)
        return owner

    def forget(self, owner: DirectoryOwner) -> None:
        """Remove an owner that has unlocked its directory."""
        for key in [key for key, known in self._owners.items() if known is owner]:
            del self._owners[key]


_owned = _Owned()
os.register_at_fork(after_in_child=_owned.forget_all)


def claim_partition(root: str, name: str, filesystem: Filesystem | None) -> Claim:
    """Claim a partition of a data directory. Raises as `DirectoryOwner` and its `claim` do."""
    with _owned.lock:
        return _owned.owner_of(root, filesystem).claim(name)


def _make_directories_durably(filesystem: Filesystem, path: str) -> None:
    """Create a directory and its parents, and sync each new name."""
    missing = []
    while not filesystem.exists(path):
        missing.append(path)
        path = path.rpartition("/")[0] or "/"
    for directory in reversed(missing):
        filesystem.make_directories(directory)
        filesystem.sync_directory(directory.rpartition("/")[0] or "/")
