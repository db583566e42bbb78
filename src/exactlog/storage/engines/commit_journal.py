"""Appends rounds to the commit journal, which is the broker's write-ahead log.

One thread writes the rounds in order and syncs each before the next. The commit journal is a sequence of numbered
files. A file is deleted when all of its contents are durable in the partitions' own files. The directory is synced
after each deletion, so a crash never leaves a gap in the sequence.

The space for the next rounds is filled with zeros in advance. Syncing an overwrite changes no file system metadata.
Syncing an append would commit the file system's own journal, including the metadata and new data of unrelated files.
"""

import secrets
from typing import Final

from exactlog.core.deltalog.commit_journal_format import (
    HEADER_BYTES,
    JOURNAL_DIRECTORY,
    FileHeader,
    JournaledRound,
    encode_file_header,
    encode_round,
    print_journal_name,
)
from exactlog.storage.fault_points import (
    JOURNAL_AFTER_CREATE,
    JOURNAL_AFTER_SYNC,
    JOURNAL_AFTER_WRITE,
    JOURNAL_BEFORE_WRITE,
)
from exactlog.storage.fs.atomic_write import SyncFailedError, sync_data, sync_file, sync_names
from exactlog.storage.fs.filesystem import Buffer, File, Filesystem

PREPARED_BYTES_MIN: Final = 16 * 1024
PREPARED_BYTES_MAX: Final = 1024 * 1024
"""Preallocation doubles the file's size, by at least the minimum and at most the maximum."""


class CommitJournal:
    """The writer of a data directory's commit journal.

    Args:
        number: the number of the next file.
        sequence: the sequence number of the next round.
    """

    def __init__(self, filesystem: Filesystem, root: str, *, number: int, sequence: int) -> None:
        self._filesystem = filesystem
        # Opened before the first write, so that its sync reports every write-back error since then.
        self._tree = filesystem.open_tree(root)
        self._directory = f"{root}/{JOURNAL_DIRECTORY}"
        self._number = number
        self._sequence = sequence
        self._file: File | None = None
        self._salt = 0
        self._size_bytes = 0
        self._prepared_end = 0

    @property
    def size_bytes(self) -> int:
        """The size of the current file without its preallocated zeros, or 0 if there is no current file."""
        return self._size_bytes

    def append(self, journaled: JournaledRound, content: list[Buffer]) -> None:
        """Write and sync one round.

        Raises:
            SyncFailedError: it is unknown whether the round is durable.
            OSError: the round was not written, and no part of it remains.
        """
        if self._file is None:
            self._begin_file()
        file = self._file
        assert file is not None
        parts = encode_round(self._sequence, journaled, content, salt=self._salt)
        end = self._size_bytes + sum(map(len, parts))
        JOURNAL_BEFORE_WRITE.reach()
        try:
            file.write_at(parts, self._size_bytes)
        except OSError:
            self._cut_off(file, self._size_bytes)
            raise
        if end > self._prepared_end:
            self._prepare(file, end)
        JOURNAL_AFTER_WRITE.reach()
        sync_data(file)
        JOURNAL_AFTER_SYNC.reach()
        self._size_bytes = end
        self._sequence += 1

    def end_file(self) -> int | None:
        """Close the current file to new rounds. Return its number, or None if there is no current file."""
        if self._file is None:
            return None
        ended, self._number = self._number, self._number + 1
        self._file, self._size_bytes = None, 0
        return ended

    def sync_all(self) -> None:
        """Sync everything in the data directory.

        Raises:
            SyncFailedError: it is unknown what is durable.
        """
        try:
            self._tree.sync_all()
        except OSError as error:
            raise SyncFailedError(*error.args) from error

    def remove_file(self, number: int) -> None:
        """Delete a file whose contents are durable in the partitions. All earlier files must be deleted already.

        Raises:
            SyncFailedError: it is unknown whether the deletion is durable.
        """
        self._filesystem.remove(f"{self._directory}/{print_journal_name(number)}")
        sync_names(self._filesystem, self._directory)

    def _begin_file(self) -> None:
        path = f"{self._directory}/{print_journal_name(self._number)}"
        header = FileHeader(self._number, self._sequence, salt=secrets.randbits(32))
        file = self._filesystem.open(path, create=True, exclusive=True)
        try:
            file.write_at((encode_file_header(header),), 0)
        except OSError:
            self._number += 1  # Skip the number in case the removal fails. Replay ignores a file without rounds.
            self._filesystem.remove(path)
            raise
        JOURNAL_AFTER_CREATE.reach()
        sync_file(file)
        sync_names(self._filesystem, self._directory)
        self._file, self._salt, self._size_bytes, self._prepared_end = file, header.salt, HEADER_BYTES, HEADER_BYTES

    def _prepare(self, file: File, end: int) -> None:
        """Preallocate zeros after a record, to be synced with it. On a full disk, continue without them.

        Raises:
            SyncFailedError: a failed preallocation could not be truncated.
        """
        size = min(max(end, PREPARED_BYTES_MIN), PREPARED_BYTES_MAX)
        try:
            file.write_at((bytes(size),), end)
        except OSError:
            self._cut_off(file, end)
        else:
            self._prepared_end = end + size

    def _cut_off(self, file: File, end: int) -> None:
        self._prepared_end = end
        try:
            file.truncate(end)
        except OSError as error:
            raise SyncFailedError(*error.args) from error
