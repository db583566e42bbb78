"""`exactlog log`: read and maintain a data directory, or one partition, without a broker."""

from collections.abc import Iterator
from contextlib import nullcontext
from pathlib import Path

import click
from msgspec import UNSET, Struct

from exactlog.cli.arguments.isolation import ISOLATION_LEVELS, control_option, isolation_option
from exactlog.cli.arguments.positions import AsOfTime, AsOfVersion, parse_as_of
from exactlog.cli.commands.log_audit import repair, verify
from exactlog.cli.commands.log_compact import compact
from exactlog.cli.errors import PartlyDoneError
from exactlog.cli.formats.output import write_object, write_rows
from exactlog.cli.formats.records import record_row
from exactlog.cli.progress import Progress, is_output_stored
from exactlog.cli.record_output import record_output, template_option
from exactlog.cli.settings import Group, RecordCommand, Settings
from exactlog.core.deltalog.commit_format import DeltaCommit
from exactlog.core.deltalog.log_path import DELTA_LOG_DIRECTORY
from exactlog.core.model.errors import DamageError, ExactlogError, NotFoundError
from exactlog.core.model.ids import TopicPartition
from exactlog.core.model.isolation_level import IsolationLevel
from exactlog.storage.deltalog.table_reader import TableReader, find_tables, open_table
from exactlog.storage.engines.commit_journal_replay import replay_commit_journal
from exactlog.storage.fs.directory_lock import DirectoryLock
from exactlog.storage.fs.filesystem import OsFilesystem
from exactlog.storage.fs.partition_links import resolve_log_path
from exactlog.storage.maintenance.vacuum import vacuum as vacuum_table
from exactlog.storage.offline.directory_reader import DirectoryReader

_TABLE_COLUMNS = (
    "topic",
    "partition",
    "version",
    "log_start_offset",
    "last_stable_offset",
    "end_offset",
    "segments",
    "bytes",
)
_VERSION_COLUMNS = ("topic", "partition", "version", "timestamp", "adds", "removes", "end_offset", "txn_id")
_VACUUM_COLUMNS = (
    "topic",
    "partition",
    "versions_expired",
    "files_removed",
    "bytes_freed",
    "oldest_version",
    "version",
    "reason",
)

path_argument = click.argument("path", type=click.Path(path_type=Path))


class ReadRange(Struct, frozen=True):
    """The records to read from a table.

    Attributes:
        moment: the version or time to read at. None means the latest version.
        to_offset: the exclusive end offset. None means the end of the log.
        has_control: whether to include transaction markers.
    """

    moment: AsOfVersion | AsOfTime | None
    from_offset: int
    to_offset: int | None
    isolation: IsolationLevel
    has_control: bool


@click.group(cls=Group)
def log() -> None:
    """Read and maintain a data directory, or one partition, without a broker."""


log.add_command(verify)
log.add_command(repair)
log.add_command(compact)


@log.command()
@path_argument
@click.pass_obj
def inspect(settings: Settings, /, *, path: Path) -> None:
    """List the partitions of a data directory, or show the details of one partition."""
    tables = tables_at(path)
    if is_table(path):
        write_object(describe_table(tables[0]), output=settings.output_of_list())
    else:
        write_rows(map(summarise_table, tables), columns=_TABLE_COLUMNS, output=settings.output_of_list())


@log.command()
@path_argument
@click.option(
    "-n", "--limit", type=click.IntRange(1), default=50, show_default=True, help="Versions to list per partition."
)
@click.option("--all", "is_all", is_flag=True, help="List all versions.")
@click.pass_obj
def versions(settings: Settings, /, *, path: Path, limit: int, is_all: bool) -> None:
    """List the delta versions of a partition, or of every partition, newest first."""
    rows = (
        version_row(table, commit)
        for table in tables_at(path)
        for commit in table.versions(limit=None if is_all else limit, newest_first=True)
    )
    write_rows(rows, columns=_VERSION_COLUMNS, output=settings.output_of_list())


@log.command(cls=RecordCommand)
@path_argument
@click.option("--as-of", metavar="VERSION|TIMESTAMP", help="Read at this delta version or RFC 3339 time.")
@click.option("--from", "from_offset", type=click.IntRange(0), default=0, help="First offset to read.")
@click.option("--to", "to_offset", type=click.IntRange(0), help="Stop before this offset.")
@template_option
@isolation_option
@control_option
@click.pass_obj
def read(
    settings: Settings,
    /,
    *,
    path: Path,
    as_of: str | None,
    from_offset: int,
    to_offset: int | None,
    template: str | None,
    isolation: str,
    control: bool,
) -> None:
    """Print the records of a partition, or of every partition in a data directory.

    With read_committed, aborted records are skipped and reading stops at the first transaction that is open, or that
    was open at the --as-of version. An --as-of time selects the records and whole transactions that had been committed
    by then. Without --as-of, all acknowledged records are read.
    """
    read_range = ReadRange(
        moment=None if as_of is None else parse_as_of(as_of),
        from_offset=from_offset,
        to_offset=to_offset,
        isolation=ISOLATION_LEVELS[isolation],
        has_control=control,
    )
    damage: list[DamageError] = []
    reader = DirectoryReader(on_damage=damage.append)
    tables = {each: reader.table(each) for each in table_paths(path)}
    if isinstance(read_range.moment, AsOfTime):
        time_ms = read_range.moment.timestamp_ms
        # If no partition existed at that time, the first one reports it.
        tables = {each: table for each, table in tables.items() if not table.was_created_after(time_ms)} or tables
    rows = (row for each in tables for row in read_table(reader, each, read_range))
    with (
        record_output(settings, template, topics={table.metadata.topic for table in tables.values()}) as write,
        Progress.of(settings, "records", is_wanted=is_output_stored()) as progress,
    ):
        for count, row in enumerate(rows, 1):
            write(row)
            progress.update(count)
    if damage:
        raise DamageError(f"the newest records may be missing: {damage[0]}", hint=damage[0].hint) from damage[0]


@log.command()
@path_argument
@click.option("--keep-versions", type=click.IntRange(1), required=True, help="Keep at least this many recent versions.")
@click.option("--dry-run", is_flag=True, help="Show what would be deleted. Takes no lock.")
@click.pass_obj
def vacuum(settings: Settings, /, *, path: Path, keep_versions: int, dry_run: bool) -> None:
    """Delete old versions of a partition, or of every partition. The broker must be stopped."""
    paths = table_paths(path)
    rows, failures = [], []
    data_dir = str(data_dir_of(path))
    with (
        nullcontext() if dry_run else DirectoryLock(data_dir),
        Progress.of(settings, "partitions", total=len(paths)) as progress,
    ):
        if not dry_run:
            replay_commit_journal(OsFilesystem(), data_dir)
        for done, each in enumerate(paths):
            progress.update(done)
            try:
                rows.append(vacuum_row(each, versions_keep=keep_versions, dry_run=dry_run))
            except ExactlogError as error:
                failures.append(error)
    if failures and not rows:
        raise failures[0]
    write_rows(rows, columns=_VACUUM_COLUMNS, output=settings.output_of_list())
    if failures:
        raise PartlyDoneError(
            f"{len(failures)} of {len(paths)} partitions could not be vacuumed: {failures[0]}", failures[0]
        )


def is_table(path: Path) -> bool:
    """Return True for a partition directory. Any other path is treated as a data directory."""
    return (path / DELTA_LOG_DIRECTORY).is_dir()


def data_dir_of(path: Path) -> Path:
    """Return `path` if it is a data directory, or else the data directory that contains the partition."""
    return resolve_log_path(path).parent if is_table(path) else path


def tables_at(path: Path) -> list[TableReader]:
    """Open the table of a partition directory, or every table of a data directory.

    Raises:
        NotFoundError: the path contains no partition.
    """
    return [open_table(each) for each in table_paths(path)]


def table_paths(path: Path) -> list[Path]:
    """Return `path` if it is a partition directory, or else the partition directories in it.

    Raises:
        NotFoundError: the path contains no partition.
    """
    paths = [path] if is_table(path) else find_tables(path) if path.is_dir() else []
    if not paths:
        raise NotFoundError(
            f"{path} is not a partition directory or a data directory",
            hint="Pass a directory named topic=NAME-part=N, or the data directory that contains it.",
        )
    return paths


def describe_table(table: TableReader) -> dict[str, object]:
    """Return a table's summary, metadata and segment files."""
    snapshot, metadata = table.snapshot(), table.metadata
    return summarise_table(table) | {
        "timestamp": snapshot.timestamp,
        "leader_epoch": snapshot.leader_epoch,
        "topic_id": str(metadata.topic_id),
        "created": metadata.created,
        "format_version": metadata.format_version,
        "config": metadata.config,
        "origins": len(snapshot.origins),
        "segment_files": [segment.name for segment in snapshot.segments],
    }


def summarise_table(table: TableReader) -> dict[str, object]:
    """Return a table's size and offsets."""
    snapshot = table.snapshot()
    return {
        "topic": table.metadata.topic,
        "partition": table.metadata.partition,
        "version": snapshot.version,
        "log_start_offset": snapshot.log_start_offset,
        "last_stable_offset": snapshot.last_stable_offset,
        "end_offset": snapshot.next_offset,
        "segments": len(snapshot.segments),
        "bytes": sum(segment.size for segment in snapshot.segments),
    }


def version_row(table: TableReader, commit: DeltaCommit) -> dict[str, object]:
    """Return the output row for one delta version."""
    return {
        "topic": table.metadata.topic,
        "partition": table.metadata.partition,
        "version": commit.version,
        "timestamp": commit.timestamp,
        "txn_id": commit.txn_id,
        "adds": sum(operation.type == "add" for operation in commit.operations),
        "removes": sum(operation.type == "remove" for operation in commit.operations),
        "end_offset": commit.end_offset,
        "last_stable_offset": commit.last_stable_offset,
        "log_start_offset": commit.log_start_offset,
        "leader_epoch": commit.leader_epoch,
        "changes_metadata": commit.metadata is not UNSET,
    }


def vacuum_row(path: Path, *, versions_keep: int, dry_run: bool) -> dict[str, object]:
    """Vacuum one table and return its report. A table that cannot be opened is left unchanged."""
    metadata = open_table(path).metadata
    report = vacuum_table(OsFilesystem(), str(path), versions_keep=versions_keep, dry_run=dry_run)
    return {
        "topic": metadata.topic,
        "partition": metadata.partition,
        "versions_expired": report.versions_expired,
        "files_removed": report.files_removed,
        "bytes_freed": report.bytes_freed,
        "oldest_version": report.oldest_version,
        "version": report.newest_version,
        "reason": report.reason,
        "dry_run": dry_run,
    }


def read_table(reader: DirectoryReader, directory: Path, read_range: ReadRange) -> Iterator[dict[str, object]]:
    """Yield an output row for each selected record of a table."""
    moment = read_range.moment
    view = reader.view(
        directory,
        read_range.isolation,
        version=moment.version if isinstance(moment, AsOfVersion) else None,
        time_ms=moment.timestamp_ms if isinstance(moment, AsOfTime) else None,
    )
    published = reader.table(directory).snapshot()
    topic_partition = TopicPartition(published.metadata.topic, published.metadata.partition)
    for found in view.read_stored(read_range.from_offset, read_range.to_offset, include_control=read_range.has_control):
        version = found.delta_version if found.record.offset < published.next_offset else None
        yield record_row(topic_partition, found.record, batch=found.batch, delta_version=version)
