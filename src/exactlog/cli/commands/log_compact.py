"""`exactlog log compact`: offline key compaction of a data directory."""

from pathlib import Path

import click
import msgspec

from exactlog.cli.errors import PartlyDoneError
from exactlog.cli.formats.output import write_rows
from exactlog.cli.progress import Progress
from exactlog.cli.settings import Command, Settings
from exactlog.core.model.errors import ExactlogError

_COLUMNS = (
    "topic",
    "partition",
    "version",
    "segments_before",
    "segments",
    "bytes_before",
    "bytes",
    "records_removed",
    "passes",
)


@click.command(cls=Command)
@click.argument("path", type=click.Path(path_type=Path))
@click.option(
    "--topic",
    "topics",
    multiple=True,
    metavar="TOPIC",
    help="Compact only this topic; repeatable. It must be a compacted topic.",
)
@click.option("--dry-run", is_flag=True, help="Show the result without changing anything.")
@click.pass_obj
def compact(settings: Settings, /, *, path: Path, topics: tuple[str, ...], dry_run: bool) -> None:
    """Run key compaction on a data directory or one partition. The broker must be stopped.

    Only topics whose cleanup.policy includes `compact` are compacted. The latest record of each key is kept, and
    offsets do not change. Tombstones and transaction markers are kept for delete.retention.ms. If only some partitions
    can be compacted, the others are left unchanged and the exit code is 8.
    """
    from exactlog.log.compaction import CompactionRun, compact_partition, partitions_at  # noqa: PLC0415  slow to import

    root, names = partitions_at(path)
    rows, failures = [], []
    with (
        CompactionRun(root, names, topics=topics, is_dry_run=dry_run) as run,
        Progress.of(settings, "partitions", total=len(run.partitions)) as progress,
    ):
        for done, partition in enumerate(run.partitions):
            progress.update(done)
            try:
                rows.append(msgspec.to_builtins(compact_partition(partition)))
            except ExactlogError as error:
                failures.append(error)
    if failures and not rows:
        raise failures[0]
    write_rows(rows, columns=_COLUMNS, output=settings.output_of_list())
    if failures:
        count = len(rows) + len(failures)
        raise PartlyDoneError(
            f"{len(failures)} of {count} partitions could not be compacted: {failures[0]}", failures[0]
        )
