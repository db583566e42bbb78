r"""A pack of old delta commits: `_delta_log/{first:020d}.{last:020d}.compacted.json`.

    {"version":0,…,"crc":"ffee3884"}\n      line 1: the commit of version `first`
    {"version":1,…,"crc":"57271c06"}\n      line 2: the next version
    …                                       last line: the commit of version `last`

Each line is a complete commit in canonical form, identical to its original file unless that was edited by hand. Each
line has its own checksum, so a corrupt line affects only one version. A large pack is stored in compressed blocks
(`compressed_format`).

See docs/formats/compacted_format.md.
"""

from array import array
from functools import cached_property
from typing import Final

from exactlog.core.deltalog.canonical_json import encode_document
from exactlog.core.deltalog.commit_format import DecodedCommit, DeltaCommit, decode_commit
from exactlog.core.deltalog.compressed_format import ReadAt, plain_reader
from exactlog.core.deltalog.log_path import CompactedName
from exactlog.core.model.errors import DamageError
from exactlog.core.model.ids import DeltaVersion
from exactlog.core.model.restore_advice import REPAIR_FROM_BACKUP

_CHUNK_BYTES: Final = 1024 * 1024


def encode_line(commit: DeltaCommit) -> bytes:
    """Encode a commit as one line of a pack, including the newline."""
    return encode_document(commit)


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
        return len(self._ends) == self.name.last_version - self.name.first_version + 1

    def read(self, version: DeltaVersion) -> tuple[DecodedCommit, int]:
        """Return the commit of a version and its encoded size in bytes.

        Raises:
            DamageError: the commit is corrupt or missing.
        """
        damage = DamageError(
            f"{self._path_hint}: delta version {version} is corrupt or missing",
            hint=REPAIR_FROM_BACKUP,
        )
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


def _find_line_ends(read_at: ReadAt) -> "array[int]":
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
