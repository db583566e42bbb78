"""Reads partition directories at any version, whether a broker is running on them or not.

The reader takes no lock and writes nothing. `storage.deltalog.table_reader` decides what a version contains.
"""

import time
from bisect import bisect_right
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from exactlog.core.codec.compression import decompress
from exactlog.core.config.definition import nearest_name_hint
from exactlog.core.deltalog.commit_format import DeltaCommit
from exactlog.core.deltalog.log_path import (
    DELTA_LOG_DIRECTORY,
    parse_partition_directory_name,
    print_partition_directory_name,
)
from exactlog.core.deltalog.table_history import table_history
from exactlog.core.log.commit_spans import CommitSpan
from exactlog.core.log.positions import PartitionHistory
from exactlog.core.model.errors import (
    DamageError,
    DecodeError,
    NotFoundError,
    OffsetOutOfRangeError,
    VersionExpiredError,
    VersionUnknownError,
)
from exactlog.core.model.ids import TopicPartition
from exactlog.core.model.isolation_level import IsolationLevel
from exactlog.core.record.batch_format import BATCH_OVERHEAD, BatchHeader
from exactlog.pipeline.read.corruption import damage_at
from exactlog.pipeline.read.read_options import ReadOptions
from exactlog.pipeline.read.source import Extent, Slice, VisibleBatch
from exactlog.pipeline.schema import COLUMN_NAMES, COLUMNS, VERSION_COLUMNS
from exactlog.storage.catalog.catalog import CATALOG_NAME
from exactlog.storage.deltalog.table_reader import TableReader, find_tables, open_table
from exactlog.storage.deltalog.table_versions import VersionBounds
from exactlog.storage.engines.read_end import find_read_end, needs_tail
from exactlog.storage.engines.unpublished_tail import journaled_ends, last_write_ms, with_tail, written_end
from exactlog.storage.fs.partition_links import resolve_log_path
from exactlog.storage.member_advice import correcting_advice

_IN_RECORDS: Final = frozenset(column.name for column in COLUMNS if column.is_in_records)

PUBLICATION_WAIT_S: Final = 0.5
"""The timeout for a running broker to publish written records, so that they have a `delta_version`."""
_POLL_INTERVAL_S: Final = 0.01


class PathSource:
    """A `Source` over a data directory or a single partition directory.

    A table is opened on first use and refreshed by each call of `extents`. A read without a version also includes
    acknowledged records that have no delta version yet.

    Attributes:
        topic_ids: the ids of the topics that `extents` found. A recreated topic has a new id.

    Args:
        options: what to read. A stream must clear `starting_version`, which would otherwise apply to every call.
        columns: the requested columns. If none needs the records, batches omit them unless their offsets have gaps.
    """

    def __init__(self, options: ReadOptions, columns: Collection[str] = COLUMN_NAMES) -> None:
        self._options = options
        self._path = Path(options.path or "")
        self._needs_records = not _IN_RECORDS.isdisjoint(columns)
        self._needs_versions = not VERSION_COLUMNS.isdisjoint(columns)
        self._tables: dict[TopicPartition, TableReader] = {}
        self._partitions: dict[Path, TopicPartition] = {}  # The directory of each entry in `_tables`.
        self.topic_ids: dict[str, str] = {}
        self._reads_tails = options.version_as_of is None and options.ending_version is None
        self._with_tails: dict[TopicPartition, TableReader] = {}
        self._has_read_journal = False

    def extents(self) -> Mapping[TopicPartition, Extent]:
        """List the readable range of each requested partition.

        Raises:
            NotFoundError: the path is not a log, or a requested topic is missing.
            VersionExpiredError, VersionUnknownError: the requested version of a partition cannot be read.
            DamageError: a table is corrupt.
        """
        with correcting_advice(self._path):
            self._find_tables()
            self._options.require_assigned(self._tables)
            time_ms = self._options.timestamp_as_of_ms
            if self._reads_tails and any(needs_tail(table, time_ms) for table in self._tables.values()):
                self._find_tails()
            found = {
                topic_partition: self._extent(topic_partition, self._tables[topic_partition])
                for topic_partition in sorted(filter(self._options.selects, self._tables))
            }
        extents = {topic_partition: extent for topic_partition, extent in found.items() if extent is not None}
        if found and not extents:
            topic_partition, created = min(
                ((topic_partition, self._created(topic_partition)) for topic_partition in found),
                key=lambda item: item[1],
            )
            error = VersionExpiredError(f"{_named(topic_partition)} at the time of timestampAsOf", oldest=0)
            error.hint = f"Request {created}, when the partition was created, or a later time."
            raise error
        return extents

    def histories(self, topic_partitions: Collection[TopicPartition]) -> Mapping[TopicPartition, PartitionHistory]:
        with correcting_advice(self._path):
            return {
                name: table_history((self._with_tails.get(name) or self._open(name)).snapshot())
                for name in topic_partitions
            }

    def commit_spans(self, topic_partition: TopicPartition, offsets: Sequence[int]) -> list[CommitSpan]:
        """Return when the broker accepted each offset. The table is opened again, because it may have new versions."""
        with correcting_advice(self._path):
            planned = (self._with_tails.get(topic_partition) or self._open(topic_partition)).snapshot()
            table = open_table(self._directory_of(topic_partition))
            return table.commit_spans(offsets, end_offset=planned.next_offset, now_ms=time.time_ns() // 10**6)

    def split(self, piece: Slice, *, bytes_max: int) -> list[Slice]:
        """Halve a slice repeatedly, until each part is small enough or is a single batch."""
        with correcting_advice(self._path), _naming(piece):
            return list(_halve(self._locate(piece)[0], piece, bytes_max))

    def count_rows(self, piece: Slice) -> int:
        with correcting_advice(self._path), _naming(piece):
            table, version = self._locate(piece)
            return table.count_records(
                piece.start_offset,
                piece.end_offset,
                as_of_version=version,
                isolation=self._options.isolation,
                include_control=self._options.include_control,
            )

    def batches(self, piece: Slice) -> Iterator[VisibleBatch]:
        with correcting_advice(self._path), _naming(piece) as reached:
            table, as_of_version = self._locate(piece)
            adds = _Adds(table, newest=piece.version) if self._needs_versions else None
            found = table.read_batches(
                piece.start_offset,
                piece.end_offset,
                as_of_version=as_of_version,
                isolation=self._options.isolation,
                include_control=self._options.include_control,
            )
            for batch in found:
                header = batch.header
                reached.offset = max(piece.start_offset, header.base_offset)
                version, origin_id = adds.of(header.base_offset) if adds else (None, None)
                records = self._records(header, batch.content)
                yield VisibleBatch(header, records, batch.start_offset, batch.end_offset, version, origin_id)
                reached.offset = header.next_offset

    def first_added(self, topic_partition: TopicPartition, version: int) -> int:
        """Return the first offset that this version or a later one added.

        Raises:
            VersionExpiredError, VersionUnknownError: the version has been vacuumed or does not exist yet.
        """
        with correcting_advice(self._path), _naming_version(topic_partition, version):
            return self._open(topic_partition).first_added(version)

    def close(self) -> None:
        self._tables.clear()  # A table's files close when its last reader is released.
        self._partitions.clear()
        self._with_tails.clear()

    def _find_tables(self) -> None:
        """Open new tables, refresh known ones, and drop deleted ones."""
        directories = self._directories()
        for deleted in self._partitions.keys() - directories:
            self._tables.pop(self._partitions.pop(deleted))
        for directory in directories:
            if directory in self._partitions:
                self._tables[self._partitions[directory]].refresh()
                continue
            table = _open_if_exists(directory)
            if table is None:
                continue
            topic_partition = TopicPartition(table.metadata.topic, table.metadata.partition)
            if self._is_wanted(topic_partition.topic):
                self._tables[topic_partition] = table
                self._partitions[directory] = topic_partition
        self.topic_ids = {
            topic_partition.topic: str(table.metadata.topic_id) for topic_partition, table in self._tables.items()
        }
        existing = {topic_partition.topic for topic_partition in self._tables}
        for topic in self._options.topics:
            if topic not in existing:
                raise NotFoundError(
                    f"{self._path} holds no topic {topic}", hint=nearest_name_hint(topic, self._all_topics())
                )

    def _find_tails(self) -> None:
        """Include the acknowledged records that have no delta version yet (see `unpublished_tail`)."""
        self._with_tails = {}
        is_published = self._await_publication()
        # The first call always reads the commit journal: after a power failure the segments may show no tail.
        if is_published and self._has_read_journal:
            return
        data_directory = resolve_log_path(self._path).parent if _is_partition(self._path) else self._path
        journaled = journaled_ends(data_directory)
        for directory, topic_partition in self._partitions.items():
            table = self._tables[topic_partition]
            table.refresh()
            ends = journaled.get((resolve_log_path(directory).name, str(table.metadata.topic_id)), {})
            extended = with_tail(directory, table, ends)
            if extended is not table and not is_published:
                self._with_tails[topic_partition] = extended
        self._has_read_journal = True

    def _await_publication(self) -> bool:
        """Wait until every batch now in the segments has a delta version. Return False after a timeout."""
        tables = {directory: self._tables[topic_partition] for directory, topic_partition in self._partitions.items()}
        pending = [(table, written_end(directory, table.snapshot())) for directory, table in tables.items()]
        deadline = time.monotonic() + PUBLICATION_WAIT_S
        while pending := [(table, end) for table, end in pending if table.snapshot().next_offset < end]:
            if time.monotonic() >= deadline:
                return False
            time.sleep(_POLL_INTERVAL_S)
            for table, _ in pending:
                table.refresh()
        return True

    def _directories(self) -> list[Path]:
        """List the partition directories that may belong to requested topics. Raises `NotFoundError`."""
        if _is_partition(self._path):
            return [self._path]
        try:
            found = find_tables(self._path)
        except OSError as error:
            raise NotFoundError(
                f"{self._path} cannot be read: {error.strerror}",
                hint="path is a data directory, or one partition in it",
            ) from error
        if not found and not (self._path / CATALOG_NAME).exists():
            raise NotFoundError(
                f"{self._path} is not a partition or a data directory",
                hint="a partition's directory is named topic=NAME-part=N; a data directory holds some of them",
            )
        return [path for path in found if self._may_be_wanted(path)]

    def _may_be_wanted(self, directory: Path) -> bool:
        """Check a directory by its name. A long topic name is hashed, so it may match any topic."""
        name = parse_partition_directory_name(directory.name)
        return name is not None and (name.topic is None or self._is_wanted(name.topic))

    def _is_wanted(self, topic: str) -> bool:
        is_unfiltered = not self._options.topics and self._options.topic_pattern is None
        return self._options.selects_topic(topic) or (is_unfiltered and _is_partition(self._path))

    def _all_topics(self) -> set[str]:
        """List the topic names that the directory names reveal."""
        if _is_partition(self._path):
            return {topic_partition.topic for topic_partition in self._tables}
        parsed = (parse_partition_directory_name(path.name) for path in find_tables(self._path))
        return {name.topic for name in parsed if name is not None and name.topic is not None}

    def _table(self, piece: Slice) -> TableReader:
        topic_partition = TopicPartition(piece.topic, piece.partition)
        return self._with_tails.get(topic_partition) or self._open(topic_partition)

    def _locate(self, piece: Slice) -> tuple[TableReader, int | None]:
        """Return the table and version that hold a slice. The version is None if the slice extends past its own."""
        topic_partition = TopicPartition(piece.topic, piece.partition)
        table = self._open(topic_partition)
        if not self._reads_tails or piece.version is None:
            return table, piece.version
        if piece.end_offset <= self._visible_end(table.bounds(piece.version)):
            return table, piece.version
        # The slice was planned over an unpublished tail, which may have been published since.
        if topic_partition not in self._with_tails:
            self._with_tails[topic_partition] = self._extend(topic_partition, table)
        table = self._with_tails[topic_partition]
        if table.snapshot().next_offset < piece.end_offset:
            raise DamageError(
                f"the partition now ends at offset {table.snapshot().next_offset}, before the planned end",
                hint="Load the DataFrame again. A crash lost unflushed records, or the topic was recreated.",
            )
        return table, None

    def _extend(self, topic_partition: TopicPartition, table: TableReader) -> TableReader:
        """Return a reader that includes every valid batch after the table's version."""
        return with_tail(self._directory_of(topic_partition), table, None)

    def _last_write_ms(self, topic_partition: TopicPartition, table: TableReader) -> int:
        """Return a time by which the unpublished tail had been written."""
        return last_write_ms(self._directory_of(topic_partition), table)

    def _visible_end(self, bounds: VersionBounds) -> int:
        is_committed_only = self._options.isolation is IsolationLevel.READ_COMMITTED
        return bounds.last_stable_offset if is_committed_only else bounds.end_offset

    def _directory_of(self, topic_partition: TopicPartition) -> Path:
        if _is_partition(self._path):
            return self._path
        return self._path / print_partition_directory_name(topic_partition.topic, topic_partition.partition)

    def _open(self, topic_partition: TopicPartition) -> TableReader:
        table = self._tables.get(topic_partition)
        if table is None:
            directory = self._directory_of(topic_partition)
            table = _open_if_exists(directory)
            if table is None:
                raise NotFoundError(
                    f"cannot read {_named(topic_partition)}: the directory {directory} does not exist on this machine",
                    hint="Mount the data directory on all machines of the cluster, and check that the topic was not "
                    "deleted.",
                )
            self._tables[topic_partition] = table
        return table

    def _extent(self, topic_partition: TopicPartition, table: TableReader) -> Extent | None:
        """Return a table's readable range, or None if it did not exist at the requested time."""
        options = self._options
        version: int = table.snapshot().version
        start = 0
        if options.timestamp_as_of_ms is not None:
            try:
                version = table.version_at(options.timestamp_as_of_ms)
            except VersionExpiredError as error:
                if table.oldest_version == 0:
                    return None
                raise VersionExpiredError(
                    f"{_named(topic_partition)} at the time of timestampAsOf", oldest=error.oldest
                ) from error
        requested = options.version_as_of if options.ending_version is None else options.ending_version
        with _naming_version(topic_partition, requested, is_one_of_many=len(self._tables) > 1):
            version = version if requested is None else requested
            bounds = table.bounds(None if version == table.snapshot().version else version)
        if isinstance(options.starting_version, int):
            with _naming_version(topic_partition, options.starting_version, is_one_of_many=len(self._tables) > 1):
                start = table.first_added(options.starting_version)
        end = self._visible_end(bounds)
        if self._reads_tails:
            published, table = table, self._with_tails.get(topic_partition, table)
            time_ms, written_ms = options.timestamp_as_of_ms, self._last_write_ms(topic_partition, table)
            version, end = find_read_end(published, table, options.isolation, time_ms, tail_written_ms=written_ms)
            version = min(version, published.snapshot().version)
        start = min(max(start, bounds.log_start_offset), end)
        size = table.size_between(max(start, table.snapshot().log_start_offset), end)  # Deleted offsets have no size.
        return Extent(start, end, version, size)

    def _created(self, topic_partition: TopicPartition) -> str:
        return self._tables[topic_partition].bounds(0).timestamp

    def _records(self, header: BatchHeader, content: bytes) -> bytes:
        """Decompress a batch's records, or return empty bytes if they are not needed."""
        has_gaps = header.record_count != header.last_offset_delta + 1
        if not (self._needs_records or has_gaps):
            return b""
        stored = memoryview(content)[BATCH_OVERHEAD:]
        return decompress(header.compression, stored) if stored else b""


class _Reached:
    """The offset up to which a slice has been read."""

    def __init__(self, offset: int) -> None:
        self.offset = offset


@contextmanager
def _naming(piece: Slice) -> Iterator[_Reached]:
    """Add the topic, partition, offset and version to a table's errors."""
    reached = _Reached(piece.start_offset)
    try:
        yield reached
    except (DamageError, DecodeError) as error:
        raise damage_at(piece, reached.offset, error, hint=error.hint) from error
    except OSError as error:
        raise damage_at(piece, reached.offset, error, hint="Check the file and the disk.") from error
    except OffsetOutOfRangeError as error:
        named = f"{_named(piece)}, offset {reached.offset}{_as_of(piece)}"
        raise OffsetOutOfRangeError(named, oldest=error.oldest, oldest_version=error.oldest_version) from error
    except VersionExpiredError as error:
        named = f"{_named(piece)}, offset {reached.offset}{_as_of(piece)}"
        raise VersionExpiredError(named, oldest=error.oldest) from error
    except VersionUnknownError as error:
        named = f"{_named(piece)}, offset {reached.offset}{_as_of(piece)}"
        raise VersionUnknownError(named, newest=error.newest) from error


@contextmanager
def _naming_version(
    topic_partition: TopicPartition, version: int | None, *, is_one_of_many: bool = False
) -> Iterator[None]:
    """Add the partition and the requested version to a table's errors."""
    named = f"{_named(topic_partition)}, version {version}"
    try:
        yield
    except VersionExpiredError as error:
        raise VersionExpiredError(named, oldest=error.oldest) from error
    except VersionUnknownError as error:
        unknown = VersionUnknownError(named, newest=error.newest)
        unknown.hint = (
            "Each partition has its own version numbers. Use timestampAsOf to read several partitions."
            if is_one_of_many
            else ""
        )
        raise unknown from error


class _Adds:
    """Finds the version and origin that added a batch. Offsets must be queried in ascending order."""

    def __init__(self, table: TableReader, *, newest: int | None) -> None:
        self._newest = newest
        self._versions = table.adding_versions()
        self._commit: DeltaCommit | None = None
        self._starts: list[int] = []
        self._origin_ids: list[str] = []

    def of(self, offset: int) -> tuple[int | None, str | None]:
        commit = self._versions.of(offset)
        if commit is None or (self._newest is not None and commit.version > self._newest):
            return None, None
        if commit is not self._commit:
            adds = [operation for operation in commit.operations if operation.type == "add"]
            self._commit = commit
            self._starts = [operation.offset_start for operation in adds]
            self._origin_ids = [str(operation.origin_id) for operation in adds]
        return commit.version, self._origin_ids[bisect_right(self._starts, offset) - 1]


def _halve(table: TableReader, piece: Slice, bytes_max: int) -> Iterator[Slice]:
    size = table.size_between(piece.start_offset, piece.end_offset)
    if size > bytes_max:
        cut, batch_end = table.batch_bounds((piece.start_offset + piece.end_offset) // 2)
        if cut <= piece.start_offset:
            cut = batch_end
        if cut < piece.end_offset:
            yield from _halve(table, replace(piece, end_offset=cut), bytes_max)
            yield from _halve(table, replace(piece, start_offset=cut, first_row=None), bytes_max)
            return
    yield replace(piece, size_bytes=size)


def _is_partition(path: Path) -> bool:
    return (path / DELTA_LOG_DIRECTORY).is_dir()


def _open_if_exists(directory: Path) -> TableReader | None:
    """Open a table, or return None if its directory is missing. A topic can be deleted concurrently."""
    try:
        return open_table(directory)
    except DamageError:
        if directory.is_dir():
            raise
        return None


def _named(topic_partition: TopicPartition | Slice) -> str:
    return f"topic {topic_partition.topic}, partition {topic_partition.partition}"


def _as_of(piece: Slice) -> str:
    return "" if piece.version is None else f" as of version {piece.version}"
