"""`exactlog topic erase`: removes the records of some keys from topics and their copies."""

import os
import sys
from functools import partial
from typing import TYPE_CHECKING, BinaryIO

import click
from msgspec.structs import asdict

from exactlog.cli.arguments.completion_names import complete_topics
from exactlog.cli.client import run_with_client
from exactlog.cli.errors import InvalidUsageError
from exactlog.cli.formats.output import write_line, write_object, write_rows
from exactlog.cli.progress import step_progress
from exactlog.cli.settings import Command, Settings
from exactlog.core.model.errors import ExactlogError
from exactlog.core.text.decoding import decode_text

if TYPE_CHECKING:
    from exactlog.backup.key_erasure import ErasureReport


@click.command(cls=Command)
@click.argument("names", metavar="TOPIC...", nargs=-1, required=True, shell_complete=complete_topics)
@click.option("-k", "--key", "keys", multiple=True, help="Key whose records are erased; repeatable.")
@click.option("--key-file", type=click.File("rb"), help="Text file with one key on each line, or - for standard input.")
@click.option(
    "--archive", "archives", metavar="URL", multiple=True, help="Archive that the broker does not know; repeatable."
)
@click.option("--accept-loss", is_flag=True, help="Also erase records that a group has not read.")
@click.option("--allow-remnants", is_flag=True, help="Erase on a cluster, which keeps recent writes for a while.")
@click.option("--dry-run", is_flag=True, help="Show the report without erasing anything.")
@click.option("--yes", is_flag=True, help="Confirm the erasure.")
@click.pass_obj
def erase(
    settings: Settings,
    /,
    *,
    names: tuple[str, ...],
    keys: tuple[str, ...],
    key_file: BinaryIO | None,
    archives: tuple[str, ...],
    accept_loss: bool,
    allow_remnants: bool,
    dry_run: bool,
    yes: bool,
) -> None:
    """Erase every record of some keys from each TOPIC, its retries, dead letters and archives. This is a preview.

    The other records keep their offsets. The command first lists what it would erase, and ends with the copies that
    remain elsewhere. After a failure, repeat it.
    """
    from exactlog.backup.key_erasure import KeyEraser  # noqa: PLC0415  keeps startup fast

    if "" in keys:
        raise InvalidUsageError("--key is empty", hint="Check that the variable with the key is set.")
    wanted = [os.fsencode(key) for key in keys]
    if key_file is not None:
        wanted += [key.encode() for line in decode_text(key_file.read()).split("\n") if (key := line.strip())]
    if not wanted:
        raise InvalidUsageError("there is no key to erase", hint="Pass --key KEY, or --key-file with one on each line.")
    eraser = KeyEraser(names, wanted, archives=archives, accept_loss=accept_loss, allow_remnants=allow_remnants)
    with step_progress(settings) as progress:
        report = run_with_client(settings, partial(eraser.plan, progress=progress))
    if not dry_run:
        if not yes:
            _confirm(report)
        try:
            with step_progress(settings) as progress:
                report = run_with_client(settings, partial(eraser.erase, progress=progress))
        except ExactlogError as error:
            error.hint = f"{error.hint} The erasure is not complete until a repeat of this command succeeds.".lstrip()
            raise
    _write(settings, report, dry_run=dry_run)


def _confirm(report: "ErasureReport") -> None:
    places = ", ".join(f"{each.records:,} in {each.archive or each.topic}" for each in report.erased)
    what = f"this permanently erases records: {places}"
    if not (sys.stdin.isatty() and click.confirm(f"{what}. Continue?", err=True)):
        raise InvalidUsageError(what, hint="Add --yes to confirm, or --dry-run to preview.")


def _write(settings: Settings, report: "ErasureReport", *, dry_run: bool) -> None:
    rows = [asdict(each) for each in report.erased]
    unmatched = [key.decode(errors="backslashreplace") for key in report.unmatched_keys]
    if (output := settings.output_of_list()) != "table":
        result = {"erased": rows, "unmatched_keys": unmatched, "remains": report.remains, "dry_run": dry_run}
        write_object(result, output=output)
        return
    write_rows(rows, columns=("topic", "archive", "records"), output=output)
    missing = [f"Key {key!r} matched no record." for key in unmatched]
    for line in ("", *(["This was a dry run, so nothing was erased."] if dry_run else []), *missing, *report.remains):
        write_line(line)
