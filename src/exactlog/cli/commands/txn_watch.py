"""`exactlog txn watch`: follow transaction state changes."""

import asyncio
import sys
from collections.abc import AsyncIterator, Callable, Collection, Mapping, Sequence
from typing import Final

import click

from exactlog.cli.arguments.completion_names import complete_transactional_ids
from exactlog.cli.client import run_with_client
from exactlog.cli.formats.durations import parse_duration_ms
from exactlog.cli.formats.output import (
    Row,
    RowPrinter,
    cell,
    flush_output,
    is_terminal,
    table_lines,
    write_line,
    write_text,
)
from exactlog.cli.formats.transaction_rows import (
    LIST_COLUMNS,
    format_transaction,
    list_transactions,
    now_ms,
    transaction_row,
)
from exactlog.cli.settings import Command, Settings
from exactlog.client.ports import Client
from exactlog.client.transactions import TransactionDescription
from exactlog.core.deltalog.timestamps import format_timestamp
from exactlog.core.model.ids import TimestampMs

TransactionsById = Mapping[str, TransactionDescription]

_HEADING: Final = f"{'TIME':<24}  {'STATE':<16}  {'EPOCH':>6}  {'PARTITIONS':>10}  TRANSACTIONAL ID"
_UP_AND_CLEAR: Final = "\x1b[{lines}A\x1b[J"
_CLEAR: Final = "\x1b[J"


@click.command(cls=Command)
@click.argument("transactional_ids", metavar="[ID]...", nargs=-1, shell_complete=complete_transactional_ids)
@click.option("--interval", default="1s", metavar="DURATION", help="Polling interval. Default: 1s.")
@click.pass_obj
def watch(settings: Settings, /, *, transactional_ids: tuple[str, ...], interval: str) -> None:
    """Watch the transactions of each ID, or all transactions, until interrupted.

    On a terminal, a live table shows the open transactions. Otherwise the current states are printed first, then one
    line for each change. States that last less than one polling interval can be missed.
    """
    interval_ms = parse_duration_ms(interval)
    output = settings.output_of_records()
    if output == "table" and is_terminal(sys.stdout):
        run_with_client(settings, lambda client: show(client, transactional_ids, interval_ms=interval_ms))
        return
    with RowPrinter(output, heading=_HEADING, line_of=_line_of) as printer:
        printer.print_pending()
        flush_output()
        run_with_client(
            settings, lambda client: follow(client, transactional_ids, printer.write, interval_ms=interval_ms)
        )


async def follow(
    client: Client, transactional_ids: Collection[str], write: Callable[[Row], None], *, interval_ms: int
) -> None:
    """Write a row for every change, until cancelled."""
    before: TransactionsById = {}
    async for seen in poll_transactions(client, transactional_ids, interval_ms=interval_ms):
        for row in changes(before, seen, now_ms=now_ms()):
            write(row)
        flush_output()
        before = seen


async def show(client: Client, transactional_ids: Collection[str], *, interval_ms: int) -> None:
    """Redraw the table of open transactions after every poll."""
    lines = 0
    async for seen in poll_transactions(client, transactional_ids, interval_ms=interval_ms):
        drawn = table_of_open(seen, now_ms=now_ms())
        write_text(_UP_AND_CLEAR.format(lines=lines) if lines else _CLEAR)
        write_line("\n".join(drawn))
        flush_output()
        lines = len(drawn)


async def poll_transactions(
    client: Client, transactional_ids: Collection[str], *, interval_ms: int
) -> AsyncIterator[TransactionsById]:
    """Yield the current transactions every `interval_ms`."""
    while True:
        if transactional_ids:
            yield await client.describe_transactions(transactional_ids)
        else:
            yield {found.transactional_id: found for found in await list_transactions(client)}
        await asyncio.sleep(interval_ms / 1000)


def changes(before: TransactionsById, after: TransactionsById, *, now_ms: TimestampMs) -> list[Row]:
    """Return a row for each transactional id that changed. The state of an expired id is None."""
    rows: list[Row] = []
    for transactional_id in sorted(before.keys() | after.keys()):
        old, new = before.get(transactional_id), after.get(transactional_id)
        if _watched_fields(old) == _watched_fields(new):
            continue
        previous = {"time": now_ms, "previous_state": None if old is None else old.state}
        if new is not None:
            rows.append({**previous, **transaction_row(new, now_ms=now_ms)})
        elif old is not None:
            rows.append({**previous, **transaction_row(old, now_ms=now_ms), "state": None, "open_for_ms": None})
    return rows


def table_of_open(seen: TransactionsById, *, now_ms: TimestampMs) -> Sequence[str]:
    """Return the lines of the live table, oldest transaction first."""
    by_age = sorted(
        (found for found in seen.values() if found.is_open),
        key=lambda found: (found.started_at_ms or now_ms, found.transactional_id),
    )
    rows = [format_transaction(transaction_row(found, now_ms=now_ms)) for found in by_age]
    summary = f"{format_timestamp(now_ms)}  {len(rows)} open, {len(seen) - len(rows)} not open"
    return [summary, *(table_lines(rows, columns=LIST_COLUMNS) if rows else ())]


def _watched_fields(found: TransactionDescription | None) -> object:
    """Return the fields whose change is reported. Moving to another coordinator is not a change."""
    return found and (found.state, found.producer_id, found.producer_epoch, found.started_at_ms, found.partitions)


def _line_of(row: Row) -> str:
    time, partitions = row["time"], row["partitions"]
    assert isinstance(time, int), "set by changes()"
    assert isinstance(partitions, list), "set by changes()"
    state = "(forgotten)" if row["state"] is None else cell(row["state"])
    shown = (f"{format_timestamp(TimestampMs(time)):<24}", f"{state:<16}", f"{row['producer_epoch']:>6}")
    return "  ".join((*shown, f"{len(partitions):>10}", cell(row["transactional_id"])))
