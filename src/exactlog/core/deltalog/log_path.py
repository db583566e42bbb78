"""Formats and parses the names of a partition's files and directories.

    topic=orders-part=0/                          a partition
      00000000000000000400.log                    a segment, by base offset (also .index, .timeindex, .txnindex)
      00000000000000000400.g2.log                 the same segment, rewritten twice
      closed-at-11-5f3a9c01                       a writer closed the partition at version 11
      _delta_log/00000000000000000011.json        the delta commit of version 11
      _delta_log/00000000000000000010.checkpoint.json
      _delta_log/00000000000000000000.00000000000000000099.compacted.json

The parsers accept exactly the names that the formatters produce, so no two names denote the same file. They return None
for other names, which exactlog does not manage. See docs/formats/directory_layout.md.
"""

import hashlib
import re
from enum import StrEnum
from functools import lru_cache
from typing import Final

import msgspec

from exactlog.core.model.errors import InvariantError
from exactlog.core.model.ids import DeltaVersion, Offset

DELTA_LOG_DIRECTORY: Final = "_delta_log"
CREATING_DIRECTORY: Final = ".creating"  # holds partitions that are being created, until they are renamed
DELETED_DIRECTORY: Final = ".deleted"  # holds partitions that are being deleted
CATALOG_NAME: Final = "catalog.db"
BACKUP_LABEL_NAME: Final = "exactlog-backup.json"  # marks a backup, which is not a data directory

TOPIC_LENGTH_IN_PATH_MAX: Final = 200  # leaves room for the prefix and suffix in a 255-byte file name
_HASHED_TOPIC_PREFIX_LENGTH: Final = 100
_HASH_DIGITS: Final = 32  # 128 bits of SHA-256, so collisions are negligible

_PARSED_NAMES_MAX: Final = 256  # Opening a partition parses each of its names several times.
_NUMBER_MAX: Final = 2**63 - 1
_TOPIC: Final = re.compile(r"[A-Za-z0-9._-]+")
_PARTITION_DIRECTORY: Final = re.compile(
    r"topic=(?:(?P<topic>[A-Za-z0-9._-]{1,200})|[A-Za-z0-9._-]{100}~[0-9a-f]{32})-part=(?P<partition>0|[1-9][0-9]{0,9})"
)
_DELTA_LOG_FILE: Final = re.compile(
    r"(?P<first>[0-9]{20})(?:\.(?P<last>[0-9]{20})\.compacted|(?P<checkpoint>\.checkpoint))?\.json"
)
_SEGMENT_FILE: Final = re.compile(
    r"(?P<base>[0-9]{20})(?:\.g(?P<generation>[1-9][0-9]{0,9}))?\.(?P<kind>log|index|timeindex|txnindex)"
)
_CLOSE_MARKER: Final = re.compile(r"closed-at-(?P<version>0|[1-9][0-9]{0,18})-(?P<crc>[0-9a-f]{8})")


class CloseMarker(msgspec.Struct, frozen=True, order=True):
    """`closed-at-{version}-{chain_crc}`: the partition's newest version when a writer last closed it cleanly."""

    version: DeltaVersion
    chain_crc: str


class CommitName(msgspec.Struct, frozen=True):
    """`{version}.json`: one delta commit."""

    version: DeltaVersion


class CheckpointName(msgspec.Struct, frozen=True):
    """`{version}.checkpoint.json`: the whole table as of that version."""

    version: DeltaVersion


class CompactedName(msgspec.Struct, frozen=True):
    """`{first}.{last}.compacted.json`: the delta commits of a range of versions, both ends inclusive."""

    first_version: DeltaVersion
    last_version: DeltaVersion

    @property
    def version_count(self) -> int:
        return self.last_version - self.first_version + 1

    def contains(self, other: CompactedName) -> bool:
        """Return whether this pack contains another one."""
        return other != self and self.first_version <= other.first_version and other.last_version <= self.last_version


DeltaLogName = CommitName | CheckpointName | CompactedName


class SegmentFileKind(StrEnum):
    """The kind of a segment file. The value is its file extension."""

    LOG = "log"
    INDEX = "index"
    TIME_INDEX = "timeindex"
    ABORTED_INDEX = "txnindex"


class SegmentFileName(msgspec.Struct, frozen=True):
    """A parsed segment file name. `generation` is the number of times that the segment was rewritten."""

    base: Offset
    generation: int
    kind: SegmentFileKind


class PartitionDirectoryName(msgspec.Struct, frozen=True):
    """A parsed directory name. `topic` is None if the name is hashed; the table metadata has the full name."""

    topic: str | None
    partition: int


def print_commit_name(version: DeltaVersion) -> str:
    return f"{version:020d}.json"


def print_checkpoint_name(version: DeltaVersion) -> str:
    return f"{version:020d}.checkpoint.json"


def print_compacted_name(*, first_version: DeltaVersion, last_version: DeltaVersion) -> str:
    """Format the name of a pack. Both versions are inclusive."""
    return f"{first_version:020d}.{last_version:020d}.compacted.json"


@lru_cache(maxsize=_PARSED_NAMES_MAX)
def parse_delta_log_name(name: str) -> DeltaLogName | None:
    """Parse a file name in `_delta_log`. Return None for unrecognized names, including temporary files."""
    match = _DELTA_LOG_FILE.fullmatch(name)
    if match is None:
        return None
    first = int(match["first"])
    last = first if match["last"] is None else int(match["last"])
    if max(first, last) > _NUMBER_MAX or last < first:
        return None
    if match["last"] is not None:
        return CompactedName(first_version=DeltaVersion(first), last_version=DeltaVersion(last))
    if match["checkpoint"] is not None:
        return CheckpointName(version=DeltaVersion(first))
    return CommitName(version=DeltaVersion(first))


def print_segment_file_name(base: Offset, *, generation: int = 0, kind: SegmentFileKind = SegmentFileKind.LOG) -> str:
    """Format the name of a segment file. `generation` is the number of rewrites."""
    return f"{base:020d}.g{generation}.{kind}" if generation else f"{base:020d}.{kind}"


@lru_cache(maxsize=_PARSED_NAMES_MAX)
def parse_segment_file_name(name: str) -> SegmentFileName | None:
    """Parse a segment file name, or return None if it is not one."""
    match = _SEGMENT_FILE.fullmatch(name)
    if match is None or (base := int(match["base"])) > _NUMBER_MAX:
        return None
    return SegmentFileName(
        base=Offset(base), generation=int(match["generation"] or 0), kind=SegmentFileKind(match["kind"])
    )


def print_partition_directory_name(topic: str, partition: int) -> str:
    """Format a partition's directory name. A topic name over 200 characters is shortened and hashed.

    Raises:
        InvariantError: the topic name has an illegal character, which could escape the data directory. Topic
            creation should have rejected it.
    """
    if not _TOPIC.fullmatch(topic) or partition < 0:
        raise InvariantError(f"cannot form a directory name for topic {topic!r}, partition {partition}")
    if len(topic) > TOPIC_LENGTH_IN_PATH_MAX:
        digest = hashlib.sha256(topic.encode("ascii")).hexdigest()[:_HASH_DIGITS]
        topic = f"{topic[:_HASHED_TOPIC_PREFIX_LENGTH]}~{digest}"  # a topic name cannot contain a tilde
    return f"topic={topic}-part={partition}"


def parse_partition_directory_name(name: str) -> PartitionDirectoryName | None:
    """Parse a partition's directory name, or return None if it is not one."""
    match = _PARTITION_DIRECTORY.fullmatch(name)
    if match is None:
        return None
    return PartitionDirectoryName(topic=match["topic"], partition=int(match["partition"]))


def print_temporary_name(name: str) -> str:
    """Format the name that a file has until it is complete. Startup removes any that a crash left."""
    return f".{name}.tmp"


def print_partial_name(name: str) -> str:
    """Format the temporary name of a large file. A cluster replicates it as it grows, and not whole at the end."""
    return f".{name}.partial"


def is_temporary_name(name: str) -> bool:
    """Return whether the file was never published. Such a file is not part of the table."""
    return name.startswith(".")


def print_close_marker(marker: CloseMarker) -> str:
    """Return the file name of a close marker."""
    return f"closed-at-{marker.version}-{marker.chain_crc}"


def parse_close_marker(name: str) -> CloseMarker | None:
    """Parse the file name of a close marker."""
    found = _CLOSE_MARKER.fullmatch(name)
    return None if found is None else CloseMarker(DeltaVersion(int(found["version"])), found["crc"])
