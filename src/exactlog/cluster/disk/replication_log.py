"""A member's replication log and its hints.

The files in `cluster/log/` hold the entries that a startup may have to apply again. A file whose entries are all
settled moves to `cluster/hints/`, where it serves only to let a follower catch up. Hints may be deleted at any time.

One thread appends. Other threads may read and retire files concurrently.
"""

import logging
from array import array
from bisect import bisect_right
from collections.abc import Sequence
from contextlib import suppress
from itertools import pairwise
from typing import Final

from exactlog.cluster.disk.member_file import CLUSTER_DIRECTORY
from exactlog.core.cluster.hint_limits import HintLimits
from exactlog.core.cluster.replication_log_format import (
    HEADER_BYTES,
    RECORD_OVERHEAD_BYTES,
    SALT_BYTES,
    Entry,
    LogHeader,
    decode_log_header,
    encode_entry,
    encode_log_header,
    parse_log_name,
    print_log_name,
    scan_entries,
)
from exactlog.core.model.errors import DamageError, InvariantError
from exactlog.storage.fs.atomic_write import remove_tree, replace, sync_data
from exactlog.storage.fs.filesystem import Filesystem
from exactlog.storage.runtime import SYSTEM, Runtime

_logger = logging.getLogger(__name__)

FILE_BYTES: Final = 16 * 1024 * 1024
"""The size at which a new file is started."""
_PREALLOCATED_BYTES: Final = 256 * 1024  # syncing an overwrite of zeros is cheaper than syncing an append
_READ_BYTES: Final = 1024 * 1024
REJOIN_HINT: Final = "Run `exactlog cluster join --replace --discard` on this directory to get a new copy."


class _Index:
    """The positions and epochs of one file's entries. Entry `i` is stored from `bounds[i]` to `bounds[i + 1]`."""

    def __init__(self, content: bytes) -> None:
        self.header = header = decode_log_header(content)
        self.bounds = array("Q", [HEADER_BYTES])
        self.epochs = array("Q")
        self.last_write_position = HEADER_BYTES
        for found in scan_entries(content, salt=header.salt, sequence=header.first_sequence, position=HEADER_BYTES):
            if found.write_start == found.entry.sequence:
                self.last_write_position = found.position
            self.bounds.append(found.end)
            self.epochs.append(found.entry.epoch)

    @property
    def last(self) -> int:
        return self.header.first_sequence + len(self.epochs) - 1

    def epoch_of(self, sequence: int) -> int:
        offset = sequence - self.header.first_sequence
        return self.header.previous_epoch if offset < 0 else self.epochs[offset]


def create_log(filesystem: Filesystem, root: str, *, sequence: int, epoch: int, runtime: Runtime = SYSTEM) -> None:
    """Replace any log and hints with an empty log that continues after the given entry."""
    cluster = f"{root}/{CLUSTER_DIRECTORY}"
    for directory in (f"{cluster}/log", f"{cluster}/hints"):
        if filesystem.exists(directory):
            remove_tree(filesystem, directory)
    filesystem.make_directories(f"{cluster}/log")
    filesystem.sync_directory(cluster)
    _create_file(filesystem, f"{cluster}/log", sequence + 1, epoch, runtime)


def _create_file(
    filesystem: Filesystem, directory: str, first_sequence: int, previous_epoch: int, runtime: Runtime
) -> _Index:
    header = LogHeader(
        runtime.random.randbytes(SALT_BYTES), first_sequence, previous_epoch, int(runtime.wall_time() * 1000)
    )
    content = encode_log_header(header)
    replace(filesystem, directory, print_log_name(first_sequence), content, durable=True)
    return _Index(content)


class ReplicationLog:
    """An open log. After an `OSError` from a write, the member must stop.

    Args:
        settled: the last entry that need not be readable.

    Raises:
        DamageError: an entry after `settled` is missing or corrupt.
    """

    def __init__(self, filesystem: Filesystem, root: str, *, settled: int, file_bytes: int, runtime: Runtime) -> None:
        self._runtime = runtime
        self._filesystem = filesystem
        self._directory = f"{root}/{CLUSTER_DIRECTORY}/log"
        self._hints = f"{root}/{CLUSTER_DIRECTORY}/hints"
        self._file_bytes = file_bytes
        self._lock = runtime.lock()
        """Guards `_paths` and the names of the files."""
        self._paths = {**self._list(self._hints), **self._list(self._directory)}
        """The path of each file, by its first sequence number."""
        self._indexes: dict[int, _Index] = {}
        self.hint_bytes = 0
        """The size of the hints that the last `retire` kept."""
        self._current = self._load_unsettled(settled)
        path = self._paths[self._current.header.first_sequence]
        self._file = filesystem.open(path)
        # The previous process may have died before syncing its last write. The bytes are written again, because after
        # a failed sync the kernel treats them as clean.
        start, self._allocated = self._current.last_write_position, self._current.bounds[-1]
        self._file.write_at((self._file.read_at(self._allocated - start, start),), start)
        self._file.truncate(self._allocated)
        self._file.sync()
        filesystem.sync_directory(self._directory)

    def _list(self, directory: str) -> dict[int, str]:
        names = self._filesystem.list_names(directory) if self._filesystem.exists(directory) else []
        return {first: f"{directory}/{name}" for name in names if (first := parse_log_name(name)) is not None}

    def _load_unsettled(self, settled: int) -> _Index:
        firsts = sorted(self._paths)
        start = bisect_right(firsts, settled + 1) - 1
        if start < 0:
            raise DamageError(f"{self._directory}: entry {settled + 1} is missing", hint=REJOIN_HINT)
        expected = firsts[start]
        for first in firsts[start:]:
            try:
                index = self._indexes[first] = _Index(self._filesystem.read_file(self._paths[first]))
            except DamageError as error:
                raise DamageError(f"{self._paths[first]}: {error}", hint=REJOIN_HINT) from error
            if first != expected or index.last < settled:
                raise DamageError(f"{self._directory}: entries after {expected - 1} are missing", hint=REJOIN_HINT)
            expected = index.last + 1
        if not self._paths[firsts[-1]].startswith(self._directory):
            raise DamageError(f"{self._directory}: the newest file is missing", hint=REJOIN_HINT)
        return self._indexes[firsts[-1]]

    @property
    def last(self) -> int:
        """The sequence number of the last entry."""
        return self._current.last

    @property
    def last_epoch(self) -> int:
        """The epoch of the last entry."""
        return self._current.epoch_of(self._current.last)

    @property
    def current_first(self) -> int:
        """The first sequence number of the file that is being written."""
        return self._current.header.first_sequence

    def append(self, entries: Sequence[Entry]) -> None:
        """Write and sync the next entries."""
        if [entry.sequence - offset for offset, entry in enumerate(entries)] != [self.last + 1] * len(entries):
            raise InvariantError(f"the entries from {entries[0].sequence} do not continue the log after {self.last}")
        if self._current.bounds[-1] >= self._file_bytes and self._current.epochs:
            self._roll()
        index = self._current
        start = end = index.bounds[-1]
        parts, ends = [], []
        for entry in entries:
            parts += encode_entry(entry, salt=index.header.salt, write_start=entries[0].sequence)
            end += RECORD_OVERHEAD_BYTES + len(entry.payload)
            ends.append(end)
        if end > self._allocated:
            parts.append(bytes(min(_PREALLOCATED_BYTES, self._file_bytes)))
            self._allocated = end + len(parts[-1])
        self._file.write_at(parts, start)
        sync_data(self._file)
        index.bounds.extend(ends)  # before `epochs`, because readers take its length as the number of entries
        index.epochs.extend([entry.epoch for entry in entries])

    def _roll(self) -> None:
        first = self.last + 1
        index = _create_file(self._filesystem, self._directory, first, self.last_epoch, self._runtime)
        path = f"{self._directory}/{print_log_name(first)}"
        self._file, self._allocated = self._filesystem.open(path), HEADER_BYTES
        with self._lock:
            self._paths[first], self._indexes[first], self._current = path, index, index

    def drop_last(self) -> None:
        """Remove the last entry durably."""
        index = self._current
        if not index.epochs:
            # A file is started only for a new entry, which proves that the last entry of the previous file committed.
            raise InvariantError(f"entry {self.last} is committed and cannot be dropped")
        index.epochs.pop()
        index.bounds.pop()
        self._allocated = index.bounds[-1]
        self._file.truncate(self._allocated)
        self._file.sync()

    def epoch_of(self, sequence: int) -> int | None:
        """Return the epoch of an entry, or None if the log and the hints do not cover it."""
        index = self._index_of(sequence + 1)
        return None if index is None or sequence > index.last else index.epoch_of(sequence)

    def read(self, sequence: int) -> list[Entry]:
        """Return about a megabyte of entries from `sequence` on, or none if that entry is not available."""
        index = self._index_of(sequence)
        if index is None or sequence > index.last:
            return []
        first = index.header.first_sequence
        start = index.bounds[sequence - first]
        stop = bisect_right(index.bounds, start + _READ_BYTES, sequence - first + 1, len(index.epochs))
        try:
            content = self._read_file(first, index.bounds[stop] - start, start)
            return [each.entry for each in scan_entries(content, salt=index.header.salt, sequence=sequence, position=0)]
        except (FileNotFoundError, DamageError) as error:
            self._forget_hint(first, error)
            return []

    def _read_file(self, first: int, size: int | None, position: int) -> bytes:
        with self._lock:
            if first not in self._paths:
                raise FileNotFoundError(print_log_name(first))
            file = self._filesystem.open(self._paths[first], read_only=True)
        return file.read_at(file.size() if size is None else size, position)

    def _index_of(self, sequence: int) -> _Index | None:
        """Return the index of the newest file that starts at or before `sequence`."""
        current = self._current
        if sequence >= current.header.first_sequence:
            return current
        with self._lock:
            first = max((each for each in self._paths if each <= sequence), default=None)
        if first is None:
            return None
        try:
            index = self._indexes.get(first) or _Index(self._read_file(first, None, 0))
        except (FileNotFoundError, DamageError) as error:
            self._forget_hint(first, error)
            return None
        self._indexes[first] = index
        return index if sequence <= index.last else None

    def _forget_hint(self, first: int, error: Exception) -> None:
        """Stop using an unreadable hint, so that a follower gets a copy instead. Any other file is essential."""
        with self._lock:
            if self._paths.get(first, self._hints).startswith(self._directory):
                raise DamageError(f"{self._paths[first]}: {error}", hint=REJOIN_HINT) from error
            self._paths.pop(first, None)
            self._indexes.pop(first, None)
        _logger.warning("cannot use the hints from entry %d: %s", first, error)

    def retire(self, *, settled: int, limits: HintLimits) -> None:
        """Move settled files to the hints, and delete the oldest hints that exceed the limits."""
        with self._lock:
            firsts = sorted(self._paths)
            ended = [(first, after) for first, after in pairwise(firsts) if after <= settled + 1]
            for first, _ in ended:
                if self._paths[first].startswith(self._directory):
                    self._filesystem.make_directories(self._hints)
                    self._filesystem.rename(self._paths[first], f"{self._hints}/{print_log_name(first)}")
                    self._paths[first] = f"{self._hints}/{print_log_name(first)}"
        sizes = [self._hint_size(first) for first, _ in ended]
        total = kept = sum(sizes)
        now_ms = int(self._runtime.wall_time() * 1000)
        for (first, after), size in zip(ended, sizes, strict=True):
            age_ms = now_ms - self._created_ms(after)
            if size and limits.keeps(last=after - 1, age_ms=age_ms, kept_bytes=kept, freed_bytes=total - kept):
                break
            with suppress(FileNotFoundError):
                self._filesystem.remove(f"{self._hints}/{print_log_name(first)}")
            with self._lock:
                self._paths.pop(first, None)
                self._indexes.pop(first, None)
            kept -= size
        self.hint_bytes = kept

    def _hint_size(self, first: int) -> int:
        try:
            return self._filesystem.file_size(f"{self._hints}/{print_log_name(first)}")
        except FileNotFoundError:  # an operator may delete hints
            return 0

    def _created_ms(self, first: int) -> int:
        """Return when a file was started, which is when the previous one ended. An unreadable file counts as old."""
        try:
            return decode_log_header(self._read_file(first, HEADER_BYTES, 0)).created_ms
        except FileNotFoundError, DamageError:
            return 0
