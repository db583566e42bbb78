"""`exactlog backup`: creates, lists, verifies and restores backups."""

import asyncio
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import Final

import click
import msgspec

from exactlog.backup import CutSummary, create_backup, list_cuts, restore_backup, verify_backup
from exactlog.backup.archive_location import ArchiveLocation
from exactlog.backup.cut import Progress as ProgressCallback
from exactlog.backup.group_restore import commit_groups, require_stopped
from exactlog.backup.location import open_store
from exactlog.backup.reader import BackupReader
from exactlog.backup.topic_restore import (
    create_for_restore,
    download_schemas,
    downloaded_topic,
    find_cut_with,
    find_cut_with_predecessor,
    write_records,
)
from exactlog.cli.arguments.data_directory import DataDirectory
from exactlog.cli.arguments.positions import parse_time
from exactlog.cli.client import interrupted_by_sigterm, run_with_client
from exactlog.cli.errors import InvalidUsageError
from exactlog.cli.formats.durations import parse_duration_ms
from exactlog.cli.formats.output import Row, write_object, write_rows
from exactlog.cli.progress import step_progress
from exactlog.cli.settings import Command, Group, Settings
from exactlog.client.ports import Client, StoredCut
from exactlog.core.backup.backup_format import Manifest
from exactlog.core.deltalog.timestamps import format_timestamp
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import KafkaError, NotFoundError, UnavailableError
from exactlog.core.model.ids import TimestampMs
from exactlog.core.model.topic_name import is_internal, reason_name_is_invalid
from exactlog.schemas.values.moves import warn_of_other_schemas

_COLUMNS: Final = ("cut", "time", "topics", "partitions", "size_bytes")
_LISTED_BY_DEFAULT: Final = 100

_url = click.argument("url")
_time = click.option(
    "--time", "time_text", metavar="TIME", help="Use the newest cut at or before this time: RFC 3339, or -1h."
)
_cut = click.option("--cut", type=click.IntRange(min=1), metavar="N", help="Use the cut with this number.")
_work_dir = click.option(
    "--work-dir",
    type=click.Path(path_type=Path, exists=True, file_okay=False),
    help="Directory with room for the restored copy. Default: the system's temporary directory.",
)


@click.group(cls=Group)
@click.pass_context
def backup(context: click.Context, /) -> None:
    """Create, list, verify and restore backups.

    URL is a directory, file:///DIRECTORY, or an s3://, gs://, abfss:// or az:// URL. A running broker backs itself up
    if backup.url is set.
    """
    context.with_resource(interrupted_by_sigterm())


@backup.command(cls=Command)
@click.pass_obj
def now(settings: Settings, /) -> None:
    """Wait until everything that a running broker has acknowledged is in its backup.

    It waits for as long as the upload takes, unless --timeout is given.
    """

    async def wait(client: Client) -> StoredCut:
        try:
            async with asyncio.timeout(None if settings.timeout_ms is None else settings.timeout_ms / 1000):
                return await client.back_up(progress)
        except TimeoutError:
            raise UnavailableError(
                f"the cut was not confirmed within {settings.timeout_ms} ms",
                hint="The broker keeps trying. Run the command again, and check the broker's log.",
            ) from None

    with _progress(settings, "bytes") as progress:
        stored = run_with_client(settings, wait)
    row = {"cut": stored.cut, "time": format_timestamp(TimestampMs(stored.time_ms))}
    write_object(row, output=settings.output_of_list())


@backup.command(cls=Command)
@_url
@click.option("--data-dir", required=True, type=DataDirectory(), help="Data directory to back up.")
@click.option("--retention", metavar="DURATION", help="Prune the cuts that are older, such as 30d. Default: keep all.")
@click.option("--take-over", is_flag=True, help="Continue a backup that another directory wrote, as after a restore.")
@click.pass_obj
def create(settings: Settings, /, *, url: str, data_dir: Path, retention: str | None, take_over: bool) -> None:
    """Back up a stopped broker. Only what the backup lacks is uploaded."""
    retention_ms = None if retention is None or retention == "-1" else parse_duration_ms(retention)
    with _progress(settings, "bytes") as progress:
        stored = create_backup(url, data_dir, take_over=take_over, retention_ms=retention_ms, progress=progress)
    write_object(_row(stored), output=settings.output_of_list())


@backup.command("list", cls=Command)
@_url
@click.option("--all", "lists_all", is_flag=True, help=f"List every cut, not only the newest {_LISTED_BY_DEFAULT}.")
@click.pass_obj
def list_(settings: Settings, /, *, url: str, lists_all: bool) -> None:
    """List the cuts of a backup, which are the moments that it can restore, or the parts of an archive."""
    cuts = list_cuts(url, limit=None if lists_all else _LISTED_BY_DEFAULT + 1)
    if not lists_all and len(cuts) > _LISTED_BY_DEFAULT:
        settings.say(f"showing the newest {_LISTED_BY_DEFAULT} cuts; --all lists the older ones too")
        del cuts[0]
    write_rows(map(_row, cuts), columns=_COLUMNS, output=settings.output_of_list())


@backup.command(cls=Command)
@_url
@_time
@_cut
@click.option("--newest", is_flag=True, help="Check only the newest cut.")
@_work_dir
@click.pass_obj
def verify(
    settings: Settings, /, *, url: str, time_text: str | None, cut: int | None, newest: bool, work_dir: Path | None
) -> None:
    """Restore a backup into a temporary directory and verify the result. Exits with 7 if the backup is damaged.

    By default, the newest cut is restored, and the checksums of all older cuts are checked too. All parts of an
    archive are read in place.
    """
    time_ms = _parse_choice(time_text, cut)
    if newest and (time_text or cut):
        raise InvalidUsageError("--newest cannot be used with --time or --cut", hint="Use only one of them.")
    with step_progress(settings) as show:
        result = verify_backup(url, time_ms=time_ms, cut=cut, newest=newest, work_dir=work_dir, progress=show)
    row = {**_row(result.restored), "records": result.records, "cuts_checked": result.cuts_checked, "damage": 0}
    write_object(row, output=settings.output_of_list())


@backup.command(cls=Command)
@_url
@click.option("--data-dir", type=DataDirectory(), help="New or empty data directory.")
@click.option("--take-over", is_flag=True, help="Let the new directory continue the backup, in place of the old one.")
@click.option("--topic", metavar="NAME", help="Write this topic's committed records into the broker at -b.")
@click.option("--as", "new_name", metavar="NAME", help="Name of the restored topic. Default: its old name.")
@_time
@_cut
@_work_dir
@click.pass_obj
def restore(
    settings: Settings,
    /,
    *,
    url: str,
    data_dir: Path | None,
    take_over: bool,
    topic: str | None,
    new_name: str | None,
    time_text: str | None,
    cut: int | None,
    work_dir: Path | None,
) -> None:
    """Restore a backup as the data directory of a single node, or one of its topics into a running broker.

    By default it uses the newest cut, or the newest one that has the topic. That topic must not exist in the broker.
    """
    time_ms = _parse_choice(time_text, cut)
    if data_dir is not None and not (topic or new_name or work_dir):
        with _progress(settings, "bytes") as progress:
            restored = restore_backup(url, data_dir, time_ms=time_ms, cut=cut, take_over=take_over, progress=progress)
        row: Row = {**_row(restored), "data_dir": str(data_dir.absolute())}
    elif topic and not (data_dir or take_over):
        row = _restore_topic(settings, url, topic, name=new_name or topic, time_ms=time_ms, cut=cut, work_dir=work_dir)
    else:
        raise InvalidUsageError(
            "restore needs either --data-dir or --topic",
            hint="--take-over belongs to --data-dir. --as and --work-dir belong to --topic.",
        )
    if data_dir is not None or not ArchiveLocation(open_store(url)).exists:  # An erasure changes archives too.
        settings.say("Repeat every erasure that was made after this cut, because its records are back.")
    write_object(row, output=settings.output_of_list())


def _restore_topic(
    settings: Settings, url: str, topic: str, *, name: str, time_ms: int | None, cut: int | None, work_dir: Path | None
) -> Row:
    reader = BackupReader(open_store(url))
    run_with_client(settings, lambda client: _require_new_topic(client, name))
    if (archive := ArchiveLocation(reader.store)).exists:
        *earlier, last = archive.choose(cut=cut, time_ms=time_ms)
        if last.plan.topic != topic:
            raise NotFoundError(f"{archive.url} has no topic {topic}", hint=f"It is an archive of {last.plan.topic}.")
        (reader, manifest), number = archive.open(last), last.number
    else:
        manifest, earlier = _find_cut(settings, reader, topic, time_ms=time_ms, cut=cut), []
        number = manifest.number
    with ExitStack() as files:
        with _progress(settings, "bytes") as progress:
            found = files.enter_context(
                downloaded_topic(
                    reader, manifest, topic, work_dir=work_dir, progress=progress, with_groups=name == topic
                )
            )
        found = msgspec.structs.replace(found, earlier=[partial(archive.open, part) for part in earlier])
        run_with_client(settings, lambda client: require_stopped(client, found.groups))
        schemas = download_schemas(reader, manifest, topic, work_dir=work_dir, warn=settings.say)
        run_with_client(settings, lambda client: warn_of_other_schemas(client, {topic: schemas}, settings.say))
        try:
            run_with_client(settings, lambda client: create_for_restore(client, found, name))
        except BaseException:  # A busy broker can still create the topic after the request has timed out.
            settings.say(f"if topic {name} appears and is empty, delete it, and restore with --cut {number}")
            raise
        try:
            with _progress(settings, "partitions") as progress:
                count = run_with_client(settings, lambda client: write_records(client, found, name, progress))
            groups = run_with_client(settings, lambda client: commit_groups(client, name, found.groups, settings.say))
        except BaseException:
            # Newer cuts hold the incomplete topic, so the next attempt must name this cut.
            settings.say(f"topic {name} may be incomplete; delete it, and restore again with --cut {number}")
            raise
    summary = CutSummary.of(manifest)
    if groups:
        settings.say(f"the topic's groups have their positions of {summary.time}, and repeat what they handled later")
    counts = {"partitions": len(found.tables), "records": count, "groups": groups}
    return {"cut": number, "time": summary.time, "topic": name, **counts}


def _find_cut(
    settings: Settings, reader: BackupReader, topic: str, *, time_ms: int | None, cut: int | None
) -> Manifest:
    is_chosen = cut is not None or time_ms is not None
    numbers = [reader.choose(cut=cut, time_ms=time_ms).number] if is_chosen else reader.require_span()
    with _progress(settings, "cuts") as progress:
        manifest = find_cut_with(reader, topic, numbers, progress)
    if not is_chosen:
        earlier = find_cut_with_predecessor(reader, topic, range(numbers[0], manifest.number + 1))
        if earlier is not None:
            settings.say(
                f"topic {topic} was deleted and created again, and this restores the newer one; "
                f"for the earlier one, restore with --cut {earlier}"
            )
    return manifest


async def _require_new_topic(client: Client, name: str) -> None:
    """Reject a name before the download, which can take long."""
    if is_internal(name):
        raise InvalidUsageError(f"topic {name} is internal", hint="Restore the whole backup with --data-dir.")
    if reason := reason_name_is_invalid(name):
        raise InvalidUsageError(reason)
    if any(each.name == name for each in await client.list_topics()):
        raise KafkaError(
            ErrorCode.TOPIC_ALREADY_EXISTS,
            f"cannot restore topic {name}, because it exists",
            hint="Give another name with --as. If a client has created it again, add a --time before its deletion.",
        )


def _parse_choice(time_text: str | None, cut: int | None) -> int | None:
    """Return the time of `--time`, if it was given."""
    if time_text is None:
        return None
    if cut is not None:
        raise InvalidUsageError("--time and --cut cannot be used together", hint="Use only one of them.")
    return parse_time(time_text, now_ms=TimestampMs(time.time_ns() // 1_000_000))


@contextmanager
def _progress(settings: Settings, unit: str) -> Iterator[ProgressCallback]:
    with step_progress(settings) as show:
        yield partial(show, unit)


def _row(cut: CutSummary) -> Row:
    return msgspec.structs.asdict(cut)
