"""The `exactlog pipeline` jobs that maintain logs and event journal stores."""

from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import click
import msgspec

from exactlog.cli.commands.journal import store_option
from exactlog.cli.commands.log_audit import write_audit
from exactlog.cli.commands.pipeline import Job, connection_of, job_options, running, single_writer_option, write_report
from exactlog.cli.errors import InvalidUsageError
from exactlog.cli.exit_codes import ExitCode
from exactlog.cli.formats.output import write_object
from exactlog.cli.settings import Command, Settings

if TYPE_CHECKING:
    from exactlog.pipeline.event_journal.export import TargetKind

_PURGE_COLUMNS = ("topic", "due", "purges")
_COMPACT_COLUMNS = ("topic", "journals", "of_no_journal", "deleted", "of_other_lives")
_LOG_COLUMNS = ("topic", "partition", "version", "segments", "bytes_before", "bytes", "records_removed", "error")
_REGION_COLUMNS = ("region", "log_start", "deleted_offsets", "kept_by", "pinned_by_table", "error")
_EXPORT_COLUMNS = ("topic", "partition", "from_offset", "to_offset", "rows")
_STORE_COLUMNS = ("topic", "partition", "pointer", "journals", "events", "equal", "moved_on", "unjudged", "damage")

key_ranges_option = click.option(
    "--shares",
    "share_count",
    type=click.IntRange(1),
    metavar="N",
    help="Number of key ranges in which to scan the store.",
)
dry_run_option = click.option("--dry-run", is_flag=True, help="Report what would be done, and change nothing.")


@click.command("purge-expired", cls=Command)
@store_option
@key_ranges_option
@dry_run_option
@click.pass_obj
@partial(job_options, reads_path=False)
def purge_expired(settings: Settings, /, *, job: Job, store: str, share_count: int | None, dry_run: bool) -> None:
    """Purge the event journals that have expired (by UTC day).

    The job writes purges to the log, and the replicator applies them. An append that reaches the log first wins. A
    stopped job can be run again. The first SIGTERM or Ctrl-C stops the job after the running tasks, and the second
    stops it immediately.
    """
    from exactlog.pipeline import purge_expired as purge  # noqa: PLC0415  keeps startup fast

    assert job.bootstrap is not None, "this command has no --path"
    with running(settings, job) as (spark, stop):
        report = purge(
            spark,
            store=store,
            bootstrap=job.bootstrap,
            topics=job.topics,
            dry_run=dry_run,
            share_count=share_count,
            progress=settings.say,
            is_stopping=stop.is_requested,
        )
    write_report(settings, report, rows_of="topics", columns=_PURGE_COLUMNS)


@click.command("verify", cls=Command)
@click.option("-s", "--store", metavar="URL", help="Event journal store to compare with the broker at -b.")
@click.option("--deep", is_flag=True, help="Decode every record of the log, too.")
@click.pass_obj
@job_options
def verify(settings: Settings, /, *, job: Job, store: str | None, deep: bool) -> int:
    """Verify a data directory (--path), or compare an event journal store with its log (--store).

    The job changes nothing, so a broker and a replicator may be running. It exits with 7 if it finds corruption.
    """
    if (job.path is None) == (store is None):
        raise InvalidUsageError(
            "verify needs exactly one of --path and --store",
            hint="Use --path DIR for a log, or --store URL for an event journal store.",
        )
    damage = _verify_log(settings, job, deep=deep) if store is None else _verify_store(settings, job, store)
    return ExitCode.DAMAGE if damage else ExitCode.OK


def _verify_log(settings: Settings, job: Job, *, deep: bool) -> int:
    """Verify a data directory, print the findings, and return the number that are corruption."""
    from exactlog.pipeline import verify_log  # noqa: PLC0415  keeps startup fast

    path = Path(job.path or "")
    with running(settings, job) as (spark, stop):
        report = verify_log(
            spark, path=path, topics=job.topics, deep=deep, progress=settings.say, is_stopping=stop.is_requested
        )
    if settings.output_of_list() == "table":
        write_audit(report.audit, path)
    else:
        write_object(msgspec.to_builtins(report), output=settings.output_of_list())
    return report.damage


def _verify_store(settings: Settings, job: Job, store: str) -> int:
    """Verify a store, print the findings, and return the number that are corruption."""
    from exactlog.pipeline import verify_store  # noqa: PLC0415  keeps startup fast

    with running(settings, job) as (spark, stop):
        report = verify_store(
            spark,
            store=store,
            bootstrap=connection_of(settings),
            topics=job.topics,
            progress=settings.say,
            is_stopping=stop.is_requested,
        )
    write_report(settings, report, rows_of="partitions", columns=_STORE_COLUMNS)
    return report.damage


@click.command("compact", cls=Command)
@click.option("-s", "--store", metavar="URL", help="Event journal store from which to delete invisible rows.")
@click.option(
    "--wal", "namespace", metavar="NAMESPACE", help="Namespace of the write-ahead log to clean, on the broker at -b."
)
@click.option(
    "--region", "regions", multiple=True, type=click.IntRange(0), help="Region to clean; repeatable. Default: all."
)
@click.option("--yes", is_flag=True, help="Confirm fencing the owners of regions that have entries to delete.")
@key_ranges_option
@dry_run_option
@click.pass_obj
@job_options
def compact(
    settings: Settings,
    /,
    *,
    job: Job,
    store: str | None,
    namespace: str | None,
    regions: tuple[int, ...],
    yes: bool,
    share_count: int | None,
    dry_run: bool,
) -> int:
    """Delete obsolete data from topics (--path), an event journal store (--store) or a write-ahead log (--wal).

    In the compacted topics of a data directory without a running broker, it keeps only the newest record of each key.
    In a store, it deletes rows that no reader can see. In a write-ahead log, it deletes entries that no table needs.

    A stopped job can be run again. It exits with 8 if an error left some partitions or regions unchanged.
    """
    if sum(each is not None for each in (job.path, namespace, store)) != 1:
        raise InvalidUsageError(
            "compact needs exactly one of --path, --store and --wal",
            hint="Use --path DIR for topics, --store URL for an event journal store, or --wal NAMESPACE for a "
            "write-ahead log.",
        )
    if job.path is not None:
        return _compact_log(settings, job, job.path, dry_run=dry_run)
    if namespace is not None:
        if not (yes or dry_run):
            raise InvalidUsageError(
                "cleaning a region fences its owner, which must then reopen it",
                hint="Add --yes to confirm, or --dry-run to see what would be deleted.",
            )
        return _clean_regions(settings, job, namespace, regions, dry_run=dry_run)
    assert store is not None, "exactly one of the three is given"
    return _compact_store(settings, job, store, share_count=share_count, dry_run=dry_run)


def _compact_log(settings: Settings, job: Job, path: str, *, dry_run: bool) -> int:
    from exactlog.pipeline import compact_log  # noqa: PLC0415  keeps startup fast

    with running(settings, job) as (spark, stop):
        report = compact_log(
            spark, path=path, topics=job.topics, dry_run=dry_run, progress=settings.say, is_stopping=stop.is_requested
        )
    write_report(settings, report, rows_of="outcomes", columns=_LOG_COLUMNS)
    return ExitCode.PARTLY_DONE if report.failed else ExitCode.OK


def _clean_regions(settings: Settings, job: Job, namespace: str, regions: Sequence[int], *, dry_run: bool) -> int:
    from exactlog.pipeline import clean_regions  # noqa: PLC0415  keeps startup fast

    with running(settings, job) as (spark, stop):
        report = clean_regions(
            spark,
            bootstrap=connection_of(settings),
            namespace=namespace,
            regions=regions,
            dry_run=dry_run,
            progress=settings.say,
            is_stopping=stop.is_requested,
        )
    write_report(settings, report, rows_of="outcomes", columns=_REGION_COLUMNS)
    return ExitCode.PARTLY_DONE if report.failed else ExitCode.OK


def _compact_store(settings: Settings, job: Job, store: str, *, share_count: int | None, dry_run: bool) -> int:
    from exactlog.pipeline import compact_store  # noqa: PLC0415  keeps startup fast

    with running(settings, job) as (spark, stop):
        report = compact_store(
            spark,
            store=store,
            topics=job.topics,
            dry_run=dry_run,
            share_count=share_count,
            progress=settings.say,
            is_stopping=stop.is_requested,
        )
    write_report(settings, report, rows_of="topics", columns=_COMPACT_COLUMNS)
    return ExitCode.OK


@click.command("export-journals", cls=Command)
@store_option
@key_ranges_option
@click.option("--target", metavar="DIR", required=True, help="Directory of the Delta table or Parquet files.")
@click.option(
    "--format",
    "kind",
    type=click.Choice(["delta", "parquet"]),
    default="delta",
    show_default=True,
    help="Format of the table.",
)
@click.option("--no-date", is_flag=True, help="Do not partition the files by date.")
@single_writer_option
@click.pass_obj
@partial(job_options, reads_path=False)
def export_journals(
    settings: Settings,
    /,
    *,
    job: Job,
    store: str,
    share_count: int | None,
    target: str,
    kind: "TargetKind",
    no_date: bool,
    single_writer: bool,
) -> None:
    """Export new events from an event journal store to a Delta table or a directory of Parquet files.

    Each event is exported once, even if the job is killed or repeated. It stays in the export when its journal is
    purged.
    """
    from exactlog.pipeline import export_journals as export  # noqa: PLC0415  keeps startup fast

    with running(settings, job) as (spark, stop):
        report = export(
            spark,
            store=store,
            target=target,
            kind=kind,
            topics=job.topics,
            partition_by_date=not no_date,
            single_writer=single_writer,
            share_count=share_count,
            progress=settings.say,
            is_stopping=stop.is_requested,
        )
    write_report(settings, report, rows_of="partitions", columns=_EXPORT_COLUMNS)
