"""`exactlog journal projections`: prints the lag and the failed events of projections."""

from contextlib import aclosing
from typing import Final

import click
import msgspec

from exactlog.cli.client import broker_url, client_settings, run_with_client
from exactlog.cli.formats.output import Row, write_rows
from exactlog.cli.settings import Command, Settings
from exactlog.client.ports import Client
from exactlog.core.journal.projection_format import HEADER_KEY, decode_header
from exactlog.core.model.errors import NotFoundError
from exactlog.journal.journals import Journals
from exactlog.journal.projections.projection import check_name, target_of
from exactlog.journal.projections.status import PartitionStatus, status_of
from exactlog.journal.settings import JournalSettings

DATABASE_VARIABLE: Final = "EXACTLOG_PROJECTION_DATABASE"
_COLUMNS: Final = ("projection", "topic", "partition", "offset", "end", "offset_lag", "set_aside", "missed", "problem")
_SET_ASIDE_COLUMNS: Final = ("projection", "topic", "partition", "offset", "key_id", "seq_nr", "error")


@click.command(cls=Command)
@click.argument("name", required=False)
@click.option(
    "--database",
    envvar=DATABASE_VARIABLE,
    metavar="URL",
    help=f"Database of the projections. Default: ${DATABASE_VARIABLE}, or else the projections that write to topics.",
)
@click.option("--set-aside", "lists_events", is_flag=True, help="List the events that were set aside instead.")
@click.pass_obj
def projections(settings: Settings, /, *, name: str | None, database: str | None, lists_events: bool) -> None:
    """Print each projection's position and offset lag, and why it has stopped."""

    async def work(client: Client) -> list[tuple[str, str, PartitionStatus]]:
        found = []
        options = JournalSettings(head_cache=False)
        async with Journals.open(
            broker_url(settings), settings=options, client_settings=client_settings(settings)
        ) as journals:
            async with aclosing(target_of(journals.parts, "", database)) as every:
                names = await every.names() if name is None else [check_name(name)]
            for each in names:
                async with aclosing(target_of(journals.parts, each, database)) as target:
                    entries = await target.entries()
                    if HEADER_KEY in entries:
                        topic = decode_header(entries[HEADER_KEY]).topic
                        found.append((each, topic, await status_of(client, topic, entries, target.entries)))
        if not found:
            raise NotFoundError(
                f"{'the log' if database is None else 'the database'} has no projection" + (f" {name}" if name else ""),
                hint="a projection is listed once it has run; pass the --database that it was given, if any",
            )
        return [(each, topic, status) for each, topic, statuses in found for status in statuses]

    rows: list[Row] = []
    for each, topic, status in run_with_client(settings, work):
        source = {"projection": each, "topic": topic}
        if lists_events:
            rows += [source | msgspec.structs.asdict(event) for event in status.set_aside]
        else:
            counts = {"offset_lag": status.offset_lag, "set_aside": len(status.set_aside)}
            rows.append(source | msgspec.structs.asdict(status) | counts)
    write_rows(rows, columns=_SET_ASIDE_COLUMNS if lists_events else _COLUMNS, output=settings.output_of_list())
