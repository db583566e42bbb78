"""`exactlog log verify` and `exactlog log repair`: detect and repair corruption."""

import os
from collections.abc import Iterable
from contextlib import nullcontext
from pathlib import Path

import click
import msgspec
from msgspec.structs import replace

from exactlog.cli.exit_codes import ExitCode
from exactlog.cli.formats.output import cell, encode_json, table_lines, write_line
from exactlog.cli.settings import Command, Settings
from exactlog.core.deltalog.log_path import BACKUP_LABEL_NAME, DELTA_LOG_DIRECTORY, parse_partition_directory_name
from exactlog.core.model.errors import NotFoundError
from exactlog.storage.catalog.catalog import CATALOG_NAME
from exactlog.storage.engines.commit_journal_replay import replay_commit_journal
from exactlog.storage.fs.directory_lock import DirectoryLock
from exactlog.storage.fs.filesystem import Filesystem, OsFilesystem
from exactlog.storage.fs.partition_links import resolve_log_path
from exactlog.storage.verify.data_directory import verify_data_directory, verify_partition
from exactlog.storage.verify.findings import Finding, TableReport, VerificationReport
from exactlog.storage.verify.repair import RepairReport, TableRepair
from exactlog.storage.verify.repair import repair as repair_findings
from exactlog.storage.verify.repair_from_copy import repair_from_copy

_TABLE_COLUMNS = (
    "topic",
    "partition",
    "version",
    "oldest_version",
    "log_start_offset",
    "end_offset",
    "bytes",
    "batches",
    "records",
    "damage",
    "notes",
)
_STEP_COLUMNS = ("topic", "partition", "step", "file", "reason")


@click.command(cls=Command)
@click.argument("path", type=click.Path(path_type=Path))
@click.option("--deep", "is_deep", is_flag=True, help="Also decode every record.")
@click.pass_obj
def verify(settings: Settings, /, *, path: Path, is_deep: bool) -> int:
    """Check a partition or a data directory for corruption. Exits with 7 if it finds any.

    The check is read-only and takes no lock, so it works while a broker is running.
    """
    report = audit(path, is_deep=is_deep)
    if settings.output_of_list() == "table":
        write_audit(report, path)
    else:
        write_line(encode_json(msgspec.to_builtins(report)))
    return ExitCode.DAMAGE if report.damage else ExitCode.OK


@click.command(cls=Command)
@click.argument("path", type=click.Path(path_type=Path))
@click.option("--dry-run", is_flag=True, help="Show the repair steps without applying them. Takes no lock.")
@click.option(
    "--from",
    "copy",
    type=click.Path(path_type=Path),
    metavar="DIR",
    help="Restored backup or other copy of the data directory from which to take corrupt or missing bytes.",
)
@click.pass_obj
def repair(settings: Settings, /, *, path: Path, dry_run: bool, copy: Path | None) -> int:
    """Repair corruption where no record would be lost. Exits with 7 if corruption remains.

    The broker must be stopped. A leftover commit journal is replayed first. Each problem that cannot be repaired is
    listed with a suggested next step.

    --from uses only bytes that match the partition's own checksums, and keeps the records that the copy lacks.
    """
    require_log_path(path)
    if copy is not None:
        require_log_path(copy, backup_hint="Run `exactlog backup restore` into a spare directory, and pass that.")
    data_dir = os.fspath(resolve_log_path(path).parent if is_partition(path) else path)
    with nullcontext() if dry_run else DirectoryLock(data_dir):
        if not dry_run:
            replay_commit_journal(OsFilesystem(), data_dir)
        if copy is None:
            report = repair_findings(OsFilesystem(), audit(path, is_deep=False), dry_run=dry_run)
        else:
            report = repair_from_copy(
                lambda filesystem: audit(path, is_deep=False, filesystem=filesystem),
                resolve_log_path(copy).parent if is_partition(copy) else copy,
                dry_run=dry_run,
            )
    if settings.output_of_list() == "table":
        write_repair(report, path)
    else:
        write_line(encode_json(msgspec.to_builtins(report)))
    return ExitCode.DAMAGE if report.damage else ExitCode.OK


def audit(path: Path, *, is_deep: bool, filesystem: Filesystem | None = None) -> VerificationReport:
    """Verify a partition directory or a data directory.

    Raises:
        NotFoundError: the path is neither.
    """
    require_log_path(path)
    filesystem = filesystem or OsFilesystem()
    if is_partition(path):
        location = resolve_log_path(path)
        report = verify_partition(filesystem, os.fspath(location.parent), location.name, is_deep=is_deep)
        return replace(report, tables=tuple(replace(table, path=os.fspath(path)) for table in report.tables))
    return verify_data_directory(filesystem, os.fspath(path), is_deep=is_deep)


def is_partition(path: Path) -> bool:
    """Return True if the directory has a delta log or is named like a partition."""
    name = resolve_log_path(path).name
    return (path / DELTA_LOG_DIRECTORY).is_dir() or parse_partition_directory_name(name) is not None


def require_log_path(path: Path, *, backup_hint: str = "Use `exactlog backup verify`.") -> None:
    """Raise NotFoundError unless `path` is a partition, or contains partitions or a topic catalog."""
    if (path / BACKUP_LABEL_NAME).exists():
        raise NotFoundError(f"{path} holds a backup, not a data directory", hint=backup_hint)
    if path.is_dir():
        names = [entry.name for entry in path.iterdir()]
        has_partitions = any(parse_partition_directory_name(name) is not None for name in names)
        if is_partition(path) or has_partitions or CATALOG_NAME in names:
            return
    raise NotFoundError(
        f"{path} is not a partition directory or a data directory",
        hint="Pass a directory named topic=NAME-part=N, or the data directory that contains it.",
    )


def write_audit(report: VerificationReport, path: Path) -> None:
    """Print a table with one row per partition, followed by the findings."""
    for line in table_lines(map(_table_row, report.tables), columns=_TABLE_COLUMNS):
        write_line(line)
    for table in report.tables:
        _write_findings(table.findings, Path(table.path))
    _write_findings(report.findings, path)
    harmless = f" ({report.harmless} harmless)" if report.harmless else ""
    write_line(f"\n{_count(len(report.tables), 'partition')}, damage: {report.damage}{harmless}, notes: {report.notes}")


def write_repair(report: RepairReport, path: Path) -> None:
    """Print the repair steps, applied or planned, and the remaining corruption."""
    rows = [row for table in report.tables for row in _step_rows(table)]
    if rows:
        for line in table_lines(rows, columns=_STEP_COLUMNS):
            write_line(line)
    for table in report.tables:
        _write_findings(table.remaining, Path(table.path))
    _write_findings(report.remaining, path)
    if rows or report.damage:
        write_line("")
    done = "to do" if report.dry_run else "done"
    write_line(f"{_count(report.steps, 'step')} {done}, damage that remains: {report.damage}")


def _table_row(table: TableReport) -> dict[str, object]:
    damage = sum(finding.is_damage for finding in table.findings)
    row: dict[str, object] = {name: getattr(table, name) for name in _TABLE_COLUMNS if hasattr(table, name)}
    return row | {"damage": damage, "notes": len(table.findings) - damage}


def _step_rows(table: TableRepair) -> Iterable[dict[str, object]]:
    for step in table.steps:
        yield {
            "topic": table.topic,
            "partition": table.partition,
            "step": step.kind,
            "file": step.file,
            "reason": step.reason,
        }


def _write_findings(findings: Iterable[Finding], directory: Path) -> None:
    for finding in findings:
        location = str(directory / finding.file)
        if finding.position is not None:
            location += f", byte {finding.position}"
        if finding.version is not None:
            location += f", version {finding.version}"
        write_line(f"\n{finding.severity}: {finding.kind}: {cell(location)}")
        write_line(f"  {cell(finding.message)}")
        write_line(f"  next: {cell(finding.next_step)}")


def _count(number: int, noun: str) -> str:
    return f"{number} {noun}" if number == 1 else f"{number} {noun}s"
