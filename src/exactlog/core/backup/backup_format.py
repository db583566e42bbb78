"""The format of a backup: a set of immutable objects in a directory or a bucket.

    exactlog-backup.json            marks the location as a backup, or holds the plan of an archive
    cuts/{number}                   the manifest of one cut: the broker's state at one moment
    data/{number}-{writer}-{index}  bytes that were uploaded for that cut; later cuts refer to them too
    archive-parts/{number}/         a part of an archive, with these three kinds of objects
    archive-index/{number}          the list of the parts up to that one

    manifest, big-endian
    0   4  magic "exlb"
    4   2  format version: 1 to 3
    6   4  CRC-32C of the rest
    10     a `Manifest` as JSON, compressed with Zstandard

A manifest refers to a `StoredCatalog` and to one `StoredPartition` for each partition, and those refer to the contents
of files. Every reference is an `Extent` with a checksum. See docs/formats/backup_format.md.
"""

import re
import struct
from collections.abc import Iterator, Mapping, Sequence
from itertools import zip_longest
from typing import Annotated, Final
from uuid import UUID

import crc32c
import msgspec
from msgspec import Meta, Struct

from exactlog.core.codec.compression import Compression, compress, decompress
from exactlog.core.deltalog.commit_times import TimedRange
from exactlog.core.deltalog.log_path import BACKUP_LABEL_NAME, DELTA_LOG_DIRECTORY, print_partition_directory_name
from exactlog.core.deltalog.wrong_times import TimeRange
from exactlog.core.model.errors import DecodeError
from exactlog.core.model.ids import Offset, TopicPartition
from exactlog.type_preparation import prepared

FORMAT_VERSION: Final = 3
"""Format 2 adds compressed extents, and partitions that list only their changes since a base. 3 is an archive."""
ARCHIVE_CUT: Final = 1
LABEL_NAME: Final = BACKUP_LABEL_NAME
LABEL: Final = b'{"format":"exactlog-backup"}\n'
CUTS: Final = "cuts"
DATA: Final = "data"
LOCATION_LABEL: Final = b'{"format":"exactlog-archive-location"}\n'
PARTS: Final = "archive-parts"
INDEXES: Final = "archive-index"
"""Like all folders, these two sort before the label, which proves the end of a bucket's listing."""
LOCATION_VERSION: Final = 4
PARTS_MARK_CUT: Final = 999_999_999_999

_MAGIC: Final = b"exlb"
_HEADER: Final = struct.Struct(">4sHI")
PARTS_MARK: Final = _HEADER.pack(_MAGIC, LOCATION_VERSION, 0)
"""2.1.0 takes this for the newest cut, in a format that it rejects. It would otherwise read only the first part."""
_TIME_MAX: Final = 2**63 - 1
_DOCUMENT_BYTES_MAX: Final = 1024**3
_CUT_NAME: Final = re.compile(r"[0-9]{20}")
_DATA_NAME: Final = re.compile(r"^([0-9]{20})-[0-9a-f]{16}-[0-9]+\Z")

_Count = Annotated[int, Meta(ge=0)]
_TopicName = Annotated[str, Meta(pattern=r"^[A-Za-z0-9._-]+\Z")]
_FileName = Annotated[str, Meta(pattern=rf"^({DELTA_LOG_DIRECTORY}/)?[0-9]{{20}}[0-9a-z.]+\Z")]


class NewerFormatError(DecodeError):
    """A later release wrote the manifest."""


class Extent(Struct, frozen=True, array_like=True, gc=False):
    """A byte range of a data object, and its CRC-32C.

    Attributes:
        plain_size: if it is not 0, the range is compressed with Zstandard and holds this many bytes of a file.
    """

    object: Annotated[str, Meta(pattern=_DATA_NAME.pattern)]
    position: _Count
    size: _Count
    crc: int
    plain_size: _Count = 0

    @property
    def file_bytes(self) -> int:
        """The number of bytes that it contributes to its file."""
        return self.plain_size or self.size


class CommitRun(Struct, frozen=True, array_like=True, gc=False):
    """The commit files of consecutive versions, stored together because each is tiny."""

    first_version: _Count
    last_version: _Count
    extent: Extent

    @property
    def versions(self) -> range:
        return range(self.first_version, self.last_version + 1)


class TailRange(Struct, frozen=True, array_like=True, gc=False):
    """Committed bytes of one segment that no version covers yet. `end` is exclusive."""

    segment: _FileName
    start: _Count
    end: _Count


class StoredPartition(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The files of one partition.

    Attributes:
        version: the newest published version.
        chain_crc: that version's checksum, which identifies the history up to it.
        end_offset: the high watermark, including the tail.
        is_synced: whether the flush mode was `commit`, so that no crash can take this data from the broker.
        files: the extents of each file in order, by path in the partition's directory. Commit files are in `commits`.
        times: when the records of the tail were committed. Releases up to 0.2.0 ignore it.
        base: an earlier description without a base. If it is set, `files` is stored as changes; see `file_lists`.
        inherited: for a changed file, the number of the base's extents that precede those in `files`.
        dropped: the base's files that no longer exist.
    """

    topic_id: UUID
    version: _Count
    chain_crc: str
    end_offset: _Count
    is_synced: bool
    tail: tuple[TailRange, ...]
    files: dict[_FileName, tuple[Extent, ...]]
    commits: tuple[CommitRun, ...]
    times: tuple[TimedRange, ...] = ()
    base: Extent | None = None
    inherited: dict[_FileName, _Count] = {}
    dropped: tuple[_FileName, ...] = ()

    def extents(self) -> Iterator[Extent]:
        """Yield the extents of all files."""
        for extents in self.files.values():
            yield from extents
        for run in self.commits:
            yield run.extent


class StoredTopic(Struct, frozen=True, kw_only=True):
    """A topic's catalog entry. `config` holds only its own overrides."""

    name: _TopicName
    topic_id: UUID
    partition_count: _Count
    config: Mapping[str, str]


class StoredCatalog(Struct, frozen=True, kw_only=True):
    """The topics, and the catalog's settings: ids, dynamic configuration, users and ACLs."""

    topics: tuple[StoredTopic, ...]
    settings: Mapping[str, str]


class PartitionEntry(Struct, frozen=True, array_like=True, gc=False):
    """A manifest's reference to a `StoredPartition`.

    Attributes:
        committing: the producers whose transaction is committed, but has no marker in this partition yet.
        committed_ms: the time of each of those outcomes. Releases up to 0.2.0 ignore it.
    """

    topic: _TopicName
    partition: _Count
    extent: Extent
    committing: tuple[int, ...]
    committed_ms: tuple[int, ...] = ()

    def outcome_times(self, cut_ms: int) -> dict[int, int]:
        """Return the time of each committing producer's outcome, or the time of the cut if it was not stored."""
        return dict.fromkeys(self.committing, cut_ms) | dict(zip(self.committing, self.committed_ms, strict=False))

    @property
    def directory(self) -> str:
        """The name of the partition's directory."""
        return print_partition_directory_name(self.topic, self.partition)


class ArchivedRange(Struct, frozen=True, array_like=True, gc=False):
    """The offsets of one partition in an archive. `epoch` is the leader epoch before the exclusive end, if known."""

    partition: _Count
    start_offset: _Count
    end_offset: _Count
    epoch: int | None


class ArchivePlan(Struct, frozen=True, kw_only=True, tag_field="format", tag="exactlog-archive"):
    """The contents of an archive. They are decided once, and stored in the label before any record is uploaded.

    Attributes:
        writer: a random id, which is part of the names of the objects with the records.
        time_ms: when the archive was begun.
    """

    topic: _TopicName
    topic_id: UUID
    writer: Annotated[str, Meta(pattern=r"^[0-9a-f]{16}\Z")]
    time_ms: _Count
    ranges: tuple[ArchivedRange, ...]

    @property
    def ends(self) -> dict[TopicPartition, Offset]:
        """The offsets to which the topic is trimmed."""
        return {TopicPartition(self.topic, each.partition): Offset(each.end_offset) for each in self.ranges}

    @property
    def offsets(self) -> dict[TopicPartition, range]:
        """The ranges that are not empty."""
        return {
            TopicPartition(self.topic, each.partition): range(each.start_offset, each.end_offset)
            for each in self.ranges
            if each.start_offset < each.end_offset
        }


class RangeTimes(Struct, frozen=True, array_like=True, gc=False):
    """Bounds on the timestamps of archived records. The defaults stand for an archive of 2.1.0, which stored none.

    Attributes:
        trimmed_ms: the partition's `trimmed_timestamp` before these records were trimmed.
    """

    min_ms: int = -_TIME_MAX
    max_ms: int = _TIME_MAX
    trimmed_ms: int = 0

    def followed_by(self, later: RangeTimes) -> RangeTimes:
        return RangeTimes(min(self.min_ms, later.min_ms), max(self.max_ms, later.max_ms), self.trimmed_ms)

    def overlaps(self, since_ms: int | None, until_ms: int | None) -> bool:
        """Return whether a record may have a timestamp in a range, whose end is exclusive."""
        first_ms = self.min_ms if since_ms is None else max(self.min_ms, since_ms)
        return first_ms <= (self.max_ms if until_ms is None else min(self.max_ms, until_ms - 1))


NO_TIMES: Final = RangeTimes(_TIME_MAX, -_TIME_MAX)
"""The times of a range without records."""


class ArchivePart(Struct, frozen=True, array_like=True):
    """A finished part of an archive's location. `times` is that of its manifest."""

    number: int
    plan: ArchivePlan
    times: tuple[RangeTimes, ...]

    def ranges(self) -> Iterator[tuple[ArchivedRange, RangeTimes]]:
        """Yield the ranges that are not empty, with their times."""
        for each, times in zip_longest(self.plan.ranges, self.times):
            if each.start_offset < each.end_offset:
                yield each, times or RangeTimes()


class _PartIndex(Struct, frozen=True):
    parts: list[ArchivePart]


class Manifest(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """One cut.

    Attributes:
        series: a random id that all cuts of one backup share.
        writer: a random id of the process that wrote the cut.
        time_ms: when the cut was taken. It rises with the number.
        size_bytes: roughly the size of all files of the cut.
        clock_ms: the writer's time, if an earlier cut has forced `time_ms` into the future. Otherwise 0.
        behind_since: with `clock_ms`, the first of the consecutive cuts in which that time rises. Otherwise 0.
        wrong_times: the ranges of `time_ms` that a wrong clock has produced, in this cut and all earlier ones.
        doubted_times: a range that counts as wrong until the broker clears its doubt.
        test_clock: whether a test broker took the cut, so that a time in the future is no mistake.
        archive: set if this is the only cut of an archive.
        records: the number of the archived topic's records.
        times: the timestamps in each range of `archive`. Empty if 2.1.0 has written it.
    """

    series: str
    writer: str
    number: _Count
    time_ms: _Count
    cluster_id: str
    leader_epoch: int
    size_bytes: _Count
    catalog: Extent
    partitions: tuple[PartitionEntry, ...]
    clock_ms: _Count = 0
    behind_since: _Count = 0
    wrong_times: tuple[TimeRange, ...] = ()
    test_clock: bool = False
    doubted_times: TimeRange | None = None
    archive: ArchivePlan | None = None
    records: _Count = 0
    times: tuple[RangeTimes, ...] = ()

    @property
    def topics(self) -> set[str]:
        """The names of its topics. The schemas in an archive only serve its records, and do not count."""
        return {entry.topic for entry in self.partitions} if self.archive is None else {self.archive.topic}

    @property
    def taken_ms(self) -> int:
        """What the writer's clock showed."""
        return self.clock_ms or self.time_ms


def print_cut_name(number: int) -> str:
    """Format the name of a manifest in `CUTS`."""
    return f"{number:020d}"


def parse_cut_name(name: str) -> int | None:
    """Return the number in a manifest's name, or None for any other name."""
    return int(name) if _CUT_NAME.fullmatch(name) and int(name) != PARTS_MARK_CUT else None


def print_data_name(number: int, writer: str, index: int) -> str:
    """Format the name of an object in `DATA` that is uploaded for cut `number`."""
    return f"{number:020d}-{writer}-{index}"


def parse_data_name(name: str) -> int | None:
    """Return the number of the cut for which a data object was uploaded, or None for any other name."""
    match = _DATA_NAME.match(name)
    return None if match is None else int(match[1])


def encode_archive_label(plan: ArchivePlan) -> bytes:
    return msgspec.json.encode(plan) + b"\n"


def decode_archive_label(content: bytes) -> ArchivePlan | None:
    """Return the plan in a label, or None if it is not the label of an archive."""
    try:
        return msgspec.json.decode(content, type=prepared(ArchivePlan))
    except msgspec.DecodeError:
        return None


def encode_manifest(manifest: Manifest, *, format_version: int = FORMAT_VERSION) -> bytes:
    return _with_header(manifest, format_version)


def decode_manifest(content: bytes, *, number: int) -> Manifest:
    """Decode the manifest that is stored under `number`.

    Raises:
        DecodeError: it is corrupt, or has another number or a newer format.
    """
    manifest = decode_document(_checked_body(content, FORMAT_VERSION), Manifest)
    if manifest.number != number:
        raise DecodeError(f"it is the manifest of cut {manifest.number}")
    return manifest


def encode_part_index(parts: Sequence[ArchivePart]) -> bytes:
    return _with_header(_PartIndex(list(parts)), LOCATION_VERSION)


def decode_part_index(content: bytes) -> list[ArchivePart]:
    """Raises `DecodeError` if the index is corrupt or has a newer format."""
    return decode_document(_checked_body(content, LOCATION_VERSION), _PartIndex).parts


def _with_header(document: Struct, version: int) -> bytes:
    body = encode_document(document)
    return _HEADER.pack(_MAGIC, version, crc32c.crc32c(body)) + body


def _checked_body(content: bytes, version_max: int) -> bytes:
    if len(content) < _HEADER.size or not content.startswith(_MAGIC):
        raise DecodeError("it does not start with the header of a manifest")
    _, version, crc = _HEADER.unpack_from(content)
    if not 1 <= version <= version_max:
        raise NewerFormatError(f"it has format version {version}, but this release reads up to {version_max}")
    body = content[_HEADER.size :]
    if crc32c.crc32c(body) != crc:
        raise DecodeError("its checksum does not match")
    return body


def encode_document(document: Struct) -> bytes:
    """Encode a `StoredPartition` or a `StoredCatalog`. Equal documents have equal bytes."""
    return compress(Compression.ZSTD, msgspec.json.encode(document, order="deterministic"))


def decode_document[T](content: bytes, kind: type[T]) -> T:
    """Decode the result of `encode_document`. Raises `DecodeError`."""
    try:
        return msgspec.json.decode(_decompress(content), type=prepared(kind))
    except msgspec.DecodeError as error:
        raise DecodeError(f"it is not a valid {kind.__name__}: {error}") from error


def encode_commit_run(documents: list[bytes]) -> bytes:
    """Encode commit files as a MessagePack array of byte strings, compressed with Zstandard."""
    return compress(Compression.ZSTD, msgspec.msgpack.encode(documents))


def decode_commit_run(content: bytes, run: CommitRun) -> dict[int, bytes]:
    """Return the commit files of a run by version. Raises `DecodeError`."""
    try:
        documents = msgspec.msgpack.decode(_decompress(content), type=prepared(list[bytes]))
        return dict(zip(run.versions, documents, strict=True))
    except (msgspec.DecodeError, ValueError) as error:
        raise DecodeError(f"it does not hold versions {run.first_version} to {run.last_version}: {error}") from error


def compress_extent(content: bytes) -> bytes:
    """Return the stored form of an extent that has a `plain_size`."""
    return compress(Compression.ZSTD, content)


def decompress_extent(stored: bytes, extent: Extent) -> bytes:
    """Return the file's bytes in an extent. Raises `DecodeError`."""
    content = _decompress(stored) if extent.plain_size else stored
    if len(content) != extent.file_bytes:
        raise DecodeError(f"it holds {len(content)} bytes at position {extent.position}, not {extent.file_bytes}")
    return content


def _decompress(content: bytes) -> bytes:
    return decompress(Compression.ZSTD, content, bytes_max=_DOCUMENT_BYTES_MAX)
