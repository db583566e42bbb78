"""A member's copy of the data: its member file, replication log, applier and protocol state, kept consistent."""

import threading
from collections.abc import Callable, Iterable, Sequence

from msgspec.structs import replace

from exactlog.cluster.disk.applier import Applier
from exactlog.cluster.disk.member_file import MemberFile, write_member_file
from exactlog.cluster.disk.replication_log import FILE_BYTES, REJOIN_HINT, ReplicationLog, create_log
from exactlog.core.cluster.member import MemberState, Tail
from exactlog.core.cluster.replication_log_format import PRIVATE_NAMES, Change, Entry, decode_changes
from exactlog.core.model.errors import DamageError
from exactlog.storage.fs.atomic_write import remove_tree
from exactlog.storage.fs.filesystem import Filesystem


class Replica:
    """An open member directory. Opening applies all entries that are known to be committed.

    One role uses it at a time, a leader or a follower. After an `OSError`, the member must stop.

    Attributes:
        state: the protocol state. The current role replaces it.
        free_bytes: the free space on its disk when it was last measured, or None.
        maintenance: held while the directory is settled in the background, or replaced by a copy.
        on_applied: called on a follower's thread with the changes of each applied entry, and with None before and
            after a copy replaces the directory. It must not block.

    Raises:
        DamageError: the replication log is corrupt.
    """

    def __init__(
        self, filesystem: Filesystem, root: str, member: MemberFile, *, min_in_sync: int, file_bytes: int = FILE_BYTES
    ) -> None:
        self.filesystem = filesystem
        self.root = root
        self.member = member
        self.state = MemberState(directory_id=member.directory_id, min_in_sync=min_in_sync)
        self.free_bytes: int | None = None
        self.maintenance = threading.Lock()
        self.on_applied: Callable[[Sequence[Change] | None], None] = lambda _: None
        self._file_bytes = file_bytes
        self._member_lock = threading.Lock()
        write_member_file(filesystem, root, member)  # the previous process may have died before syncing it
        if member.settled == 0:
            create_log(filesystem, root, sequence=0, epoch=0)
        self._open()
        self.apply_through(self.state.committed)

    def _open(self, *, is_copy: bool = False) -> None:
        settled = self.member.settled
        self.log = ReplicationLog(self.filesystem, self.root, settled=settled, file_bytes=self._file_bytes)
        self.applier = Applier(
            self.filesystem,
            self.root,
            settled=settled,
            # A leader that restarted may have applied its last entry before, so its copy can include that entry early.
            redo_until=self.log.last + 1 if is_copy else self.log.last,
            store_settled=lambda sequence: self._store(settled=sequence),
        )
        # A log file is started only for a new entry, which proves that all entries of the earlier files committed.
        known = max(settled, self.log.current_first - 1)
        self.state = self.state.restart(stored_epoch=self.member.epoch, last=self.log.last, applied=known)

    def _store(self, **changes: int) -> None:
        with self._member_lock:
            member = replace(self.member, **changes)
            write_member_file(self.filesystem, self.root, member)
            self.member = member

    @property
    def tail(self) -> Tail:
        """The last entry, as a follower reports it."""
        return Tail(self.state.last, self.log.last_epoch, self.state.committed == self.state.last)

    def accept_epoch(self, epoch: int) -> None:
        """Store an epoch durably, and give up any leadership."""
        if epoch != self.member.epoch:
            self._store(epoch=epoch)
        self.state = self.state.follow(epoch)

    def append(self, entries: Sequence[Entry], *, leader_committed: int) -> None:
        """Sync a leader's entries, if any, without applying them."""
        if entries:
            self.log.append(entries)
        self.state = self.state.on_entries(last=self.log.last, leader_committed=leader_committed)

    def drop_last(self) -> None:
        """Drop the uncommitted last entry durably."""
        state = self.state.drop_last()
        self.log.drop_last()
        self.state = state

    def apply_through(self, sequence: int, at_hand: Iterable[Entry] = ()) -> None:
        """Apply the entries up to `sequence`. Those that are not `at_hand` are read from the log."""
        applier = self.applier
        entries = at_hand
        while True:
            for entry in entries:
                if entry.sequence == applier.applied + 1 <= sequence:
                    changes = decode_changes(entry.payload)
                    applier.apply(entry.sequence, changes)
                    self.on_applied(changes)
            if applier.applied >= sequence:
                return
            entries = self.log.read(applier.applied + 1)
            if not entries:
                raise DamageError(f"{self.root}: cannot read entry {applier.applied + 1}", hint=REJOIN_HINT)

    def begin_copy(self) -> None:
        """Empty the directory. It is marked as having no data until `end_copy`, also after a crash."""
        with self.maintenance:
            self._store(settled=0)
            self.on_applied(None)
            remove_replicated_files(self.filesystem, self.root)
            create_log(self.filesystem, self.root, sequence=0, epoch=0)
            self._open()

    def end_copy(self, *, sequence: int, epoch: int) -> None:
        """Make a complete copy durable, and continue after its last entry."""
        with self.maintenance:
            self.applier.sync_all()
            create_log(self.filesystem, self.root, sequence=sequence, epoch=epoch)
            self._store(settled=sequence)
            self._open(is_copy=True)
            self.on_applied(None)


def is_directory(filesystem: Filesystem, path: str) -> bool:
    """Return whether an existing path is a directory.

    Raises:
        FileNotFoundError: the path does not exist.
    """
    try:
        filesystem.list_names(path)
    except NotADirectoryError:
        return False
    return True


def replicated_names(filesystem: Filesystem, root: str) -> list[str]:
    """Return the top-level names that all members share. `lost+found` belongs to a mounted file system."""
    return sorted(set(filesystem.list_names(root)) - PRIVATE_NAMES - {"lost+found"})


def remove_replicated_files(filesystem: Filesystem, root: str) -> None:
    """Remove everything in a data directory that all members share. Symbolic links are not followed."""
    for name in replicated_names(filesystem, root):
        try:
            filesystem.remove(f"{root}/{name}")
        except (IsADirectoryError, FileNotFoundError, PermissionError):  # how `remove` can report a directory
            remove_tree(filesystem, f"{root}/{name}")
