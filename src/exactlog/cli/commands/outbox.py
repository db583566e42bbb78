"""`exactlog outbox`: runs an outbox's relay, and inspects and repairs its tables."""

from contextlib import nullcontext
from typing import Final

import click

from exactlog.cli.client import broker_url, client_properties
from exactlog.cli.formats.output import write_line, write_object, write_rows
from exactlog.cli.settings import Group, Settings
from exactlog.core.model.errors import NotFoundError
from exactlog.eos.outbox.other_schemas import OtherSchemas
from exactlog.eos.outbox.outbox import Outbox
from exactlog.eos.outbox.outbox_format import schema_statements
from exactlog.eos.outbox.tables import OutboxTables
from exactlog.monitoring import serve_metrics

DATABASE_VARIABLE: Final = "EXACTLOG_OUTBOX_DATABASE"

_database = click.option(
    "--database",
    envvar=DATABASE_VARIABLE,
    required=True,
    metavar="URL",
    help=f"The application's PostgreSQL or SQLite database. Default: ${DATABASE_VARIABLE}.",
)


@click.group(cls=Group)
def outbox() -> None:
    """Publish the records that an application has stored in its database."""


@outbox.command()
@_database
@click.option("--name", required=True, help="The outbox's name, as in Outbox(name=...).")
@click.option("--once", is_flag=True, help="Exit once the rows that the outbox has now are published.")
@click.option("--accept-loss", is_flag=True, help="Continue although the database or the log was restored or replaced.")
@click.option("--metrics-address", metavar="[HOST:]PORT", help="Serve /metrics and /livez. Default host: 127.0.0.1.")
@click.pass_obj
def relay(
    settings: Settings, /, *, database: str, name: str, once: bool, accept_loss: bool, metrics_address: str | None
) -> None:
    """Publish each row exactly once, until interrupted.

    Any number of relays may run. One publishes, and the others stand by.
    """
    config = {"bootstrap.servers": broker_url(settings), **client_properties(settings)}
    worker = Outbox(database, name=name).relay(config)
    with nullcontext() if metrics_address is None else serve_metrics(metrics_address, worker):
        if not once:
            settings.say(f"relaying the outbox {name}; press Ctrl-C to stop")
        worker.run(follow=not once, accept_loss=accept_loss)


@outbox.command()
@_database
@click.pass_obj
def status(settings: Settings, /, *, database: str) -> None:
    """Print the number of unpublished rows, the oldest one's age, and the first 1,000 rejected rows.

    It also names any other schema whose outbox has old rows and no relay.
    """
    with OutboxTables(database).opened() as tables:
        backlog = tables.backlog(OtherSchemas(tables).without_relay())
    rejected = [
        vars(row) | {"key": None if row.key is None else row.key.decode(errors="backslashreplace")}
        for row in backlog.rejected
    ]
    counts, output = {"rows": backlog.rows, "oldest_s": backlog.oldest_s}, settings.output_of_list()
    fields: dict[str, object] = counts | {"rejected": len(rejected) if output == "table" else rejected}
    if schemas := backlog.schemas_without_relay:
        fields["schemas_without_relay"] = ", ".join(schemas) if output == "table" else schemas
    write_object(fields, output=output)
    if rejected and output == "table":
        write_line("")
        write_rows(rejected, columns=("number", "topic", "key", "problem"), output=output)


@outbox.command()
@click.argument("number", type=click.IntRange(0, 2**63 - 1))
@_database
@click.pass_obj
def discard(settings: Settings, /, *, number: int, database: str) -> None:
    """Delete a rejected row for good, which releases the rows that it holds back."""
    with OutboxTables(database).opened() as tables:
        if not tables.discard(number):
            hint = "`exactlog outbox status` lists the rejected rows. Try again if a relay was just retrying it."
            raise NotFoundError(f"the outbox has no rejected row {number}", hint=hint)
    settings.say(f"discarded row {number}")


@outbox.command()
@_database
def schema(*, database: str) -> None:
    """Print the SQL that creates the outbox's tables. It does not connect to the database."""
    for statement in schema_statements(OutboxTables(database).db.dialect):
        write_line(f"{statement};")
