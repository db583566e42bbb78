r"""A pack of old delta commits: `_delta_log/{first:020d}.{last:020d}.compacted.json`.

    {"version":0,…,"crc":"ffee3884"}\n      line 1: the commit of version `first`
    {"version":1,…,"crc":"57271c06"}\n      line 2: the next version
    …                                       last line: the commit of version `last`

Each line is a complete commit in canonical form, identical to its original file unless that was edited by hand. Each
line has its own checksum, so a corrupt line affects only one version. A large pack is stored in compressed blocks
(`compressed_format`). A merged pack has up to a million versions, so readers search its blocks instead of scanning it.

See docs/formats/compacted_format.md.
"""

import re
from array import array
from bisect import bisect_right
from collections.abc import Iterator
from functools import cached_property
from typing import Final, NamedTuple

from exactlog.core.deltalog.canonical_json import encode_document
from exactlog.core.deltalog.commit_format import DecodedCommit, DeltaCommit, decode_commit
from exactlog.core.deltalog.compressed_format import (
    ReadAt,
    compress_lines,
    find_header,
    is_compressed,
    plain_reader,
    read_block,
)
from exactlog.core.deltalog.log_path import CompactedName
from exactlog.core.model.errors import DamageError
from exactlog.core.model.ids import DeltaVersion
from exactlog.core.model.restore_advice import REPAIR_FROM_BACKUP

_CHUNK_BYTES: Final = 1024 * 1024
_SCANNED_BYTES: Final = 8 * 1024  # about one compressed block
_STATED_VERSION: Final = re.compile(rb'\{"version":([0-9]{1,19}),')


def encode_line(commit: DeltaCommit) -> bytes:
    """Encode a commit as one line of a pack, including the newline."""
    return encode_document(commit)


def stated_version(line: bytes) -> int | None:
    """Return the version at the start of a line, without checking the rest, or None if it has none."""
    stated = _STATED_VERSION.match(line)
    return None if stated is None else int(stated[1])


class Pack:
    """Reads single commits from a pack.

    The constructor scans the file once and keeps eight bytes per line. If lines are missing or split, the intact ones
    are located by the version that they contain.

    Args:
        name: the parsed file name, which gives the expected versions.
        read_at: reads the file.
        path_hint: the name to use in error messages.
    """

    def __init__(self, name: CompactedName, read_at: ReadAt, *, path_hint: str) -> None:
        self.name = name
        self._read_at = plain_reader(read_at)
        self._path_hint = path_hint
        self._ends = _find_line_ends(self._read_at)

    @property
    def is_complete(self) -> bool:
        """Whether the number of lines matches the file name. Their content is not checked."""
        return len(self._ends) == self.name.version_count

    def read(self, version: DeltaVersion) -> tuple[DecodedCommit, int]:
        """Return the commit of a version and its encoded size in bytes.

        Raises:
            DamageError: the commit is corrupt or missing.
        """
        damage = _unreadable(self._path_hint, version)
        if self.is_complete:
            try:
                found = self._read_line(version - self.name.first_version, expected=version)
            except DamageError as error:
                damage = error
            else:
                if found[0].commit.version == version:
                    return found
        line = self._lines.get(version)
        if line is None:
            raise damage
        return self._read_line(line, expected=version)

    @cached_property
    def _lines(self) -> dict[DeltaVersion, int]:
        """The line number of each intact commit, by version. It is used when lines are out of position."""
        lines: dict[DeltaVersion, int] = {}
        for line in range(len(self._ends)):
            try:
                decoded, _ = self._read_line(line, expected=None)
            except DamageError:
                continue  # reported when that version is read
            lines.setdefault(decoded.commit.version, line)
        return lines

    def _read_line(self, line: int, *, expected: DeltaVersion | None) -> tuple[DecodedCommit, int]:
        start = self._ends[line - 1] if line else 0
        document = self._read_at(self._ends[line] - start, start)
        where = f"line {line + 1}" if expected is None else f"delta version {expected}"
        return decode_commit(document, path_hint=f"{self._path_hint}, {where}"), len(document)


class _Block(NamedTuple):
    """An intact compressed block. `start` and `end` are positions in the file."""

    start: int
    end: int
    versions: range
    lines: list[bytes]


class MergedPack:
    """Reads single commits from a large compressed pack, with a binary search over the positions in the file.

    No index is stored, because a block's header can be found from any position, and its first line states a version.
    """

    def __init__(self, name: CompactedName, read_at: ReadAt, *, size_bytes: int, path_hint: str) -> None:
        self._read_at = read_at
        self._path_hint = path_hint
        self._block = _Block(0, 0, range(0), [])
        # The block boundaries that were seen so far, in ascending order. They shorten the later searches.
        self._versions = array("Q", [name.first_version, name.last_version + 1])
        self._positions = array("Q", [0, size_bytes])

    def read(self, version: DeltaVersion) -> tuple[DecodedCommit, int]:
        """Return the commit of a version in the pack's range and its encoded size. Raises `DamageError`."""
        block = self._block
        if version not in block.versions:
            block = self._block = self._search(version)
        line = block.lines[version - block.versions.start]
        decoded = decode_commit(line, path_hint=f"{self._path_hint}, delta version {version}")
        if decoded.commit.version != version:
            raise _unreadable(self._path_hint, version)
        return decoded, len(line)

    def _search(self, version: DeltaVersion) -> _Block:
        index = bisect_right(self._versions, version)
        low, high = self._positions[index - 1 : index + 1]
        if self._versions[index - 1] == version:  # as in a sequential read
            high = low + 1
        while low < high:  # The wanted block starts in this range.
            middle = low if high - low <= _SCANNED_BYTES else (low + high) // 2
            block = self._first_intact_block(middle, high)
            if block is None or version < block.versions.start:
                high = middle
            elif version in block.versions:
                return block
            else:
                low = block.end
        raise _unreadable(self._path_hint, version)

    def _first_intact_block(self, low: int, high: int) -> _Block | None:
        start = find_header(self._read_at, low)
        while start < high:
            content, end = read_block(self._read_at, start)
            if not content:
                break
            first = stated_version(content)
            if first is not None:
                lines = content.splitlines(keepends=True)
                self._remember(first, start)
                self._remember(first + len(lines), end)
                return _Block(start, end, range(first, first + len(lines)), lines)
            start = end
        return None

    def _remember(self, version: int, position: int) -> None:
        index = bisect_right(self._versions, version)
        if self._versions[index - 1] < version < self._versions[-1]:
            self._versions.insert(index, version)
            self._positions.insert(index, position)


def checked_blocks(name: CompactedName, read_at: ReadAt, *, path_hint: str) -> Iterator[bytes]:
    """Yield a pack in either form as compressed blocks.

    The commits in a block are not decoded. They were checked before it was written, and its checksum covers them.

    Raises:
        DamageError: the pack is corrupt, or does not have exactly the versions in its name.
    """
    if not is_compressed(read_at):
        pack = Pack(name, read_at, path_hint=path_hint)
        versions = map(DeltaVersion, range(name.first_version, name.last_version + 1))
        yield from compress_lines((encode_line(pack.read(each)[0].commit) for each in versions), is_large=True)
        is_complete = pack.is_complete
    else:
        start = 0
        version: int = name.first_version
        while version <= name.last_version:
            content, end = read_block(read_at, start)
            if stated_version(content) != version:
                raise _unreadable(path_hint, version)
            yield read_at(end - start, start)
            start = end
            version += content.count(b"\n")
        is_complete = version == name.last_version + 1 and not read_at(1, start)
    if not is_complete:
        raise DamageError(f"{path_hint} has more lines than versions", hint=REPAIR_FROM_BACKUP, needs_backup=True)


def _unreadable(path_hint: str, version: int) -> DamageError:
    return DamageError(
        f"{path_hint}: delta version {version} is corrupt or missing", hint=REPAIR_FROM_BACKUP, needs_backup=True
    )


def _find_line_ends(read_at: ReadAt) -> array[int]:
    """Return the end position of each line, including its newline. The last line may have none."""
    ends = array("Q")
    position = 0
    while chunk := read_at(_CHUNK_BYTES, position):
        newline = chunk.find(b"\n")
        while newline >= 0:
            ends.append(position + newline + 1)
            newline = chunk.find(b"\n", newline + 1)
        position += len(chunk)
        if len(chunk) < _CHUNK_BYTES:
            break
    if position > (ends[-1] if ends else 0):
        ends.append(position)
    return ends
