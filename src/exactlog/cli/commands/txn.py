"""`exactlog txn`: inspect transactions, find hanging ones and abort them (KIP-664)."""

from collections.abc import Collection, Iterable
from functools import partial
from typing import Final

import click
from msgspec import Struct

from exactlog.cli.arguments.completion_names import complete_topics, complete_transactional_ids
from exactlog.cli.arguments.offsets import find_partitions
from exactlog.cli.arguments.targets import split_target
from exactlog.cli.client import run_with_client
from exactlog.cli.commands.txn_abort import abort
from exactlog.cli.commands.txn_watch import watch
from exactlog.cli.formats.durations import parse_duration_ms
from exactlog.cli.formats.output import Row, write_line, write_object, write_rows
from exactlog.cli.formats.transaction_rows import (
    LIST_COLUMNS,
    format_times,
    format_transaction,
    list_transactions,
    now_ms,
    transaction_row,
)
from exactlog.cli.settings import Group, Settings
from exactlog.client.hanging_transactions import (
    WITHOUT_TRANSACTIONS,
    HeldPartition,
    OpenTransaction,
    existing,
    find_hanging,
    held_partitions,
    started_at,
)
from exactlog.client.ports import Client
from exactlog.client.transactions import STATES, ActiveProducer
from exactlog.core.model.ids import TopicPartition

_PARTITION_COLUMNS: Final = (
    "topic",
    "partition",
    "start_offset",
    "last_stable_offset",
    "end_offset",
    "waiting_groups",
)
_PRODUCER_COLUMNS: Final = (
    "topic",
    "partition",
    "producer_id",
    "producer_epoch",
    "last_sequence",
    "last_timestamp",
    "coordinator_epoch",
    "start_offset",
)
_HANGING_COLUMNS: Final = (
    "topic",
    "partition",
    "start_offset",
    "started_at",
    "transactional_id",
    "producer_id",
    "producer_epoch",
    "end_offset",
    "waiting_groups",
    "command",
)


class DescribedTransaction(Struct, frozen=True):
    """The output rows for a transaction and its partitions."""

    transaction: Row
    partitions: list[Row]


@click.group(cls=Group)
def txn() -> None:
    """Inspect transactions, find hanging ones and abort them."""


@txn.command("list")
@click.option(
    "--state",
    "states",
    multiple=True,
    type=click.Choice(STATES, case_sensitive=False),
    help="Filter by state; repeatable.",
)
@click.option(
    "--producer-id", "producer_ids", multiple=True, type=click.IntRange(0), help="Filter by producer id; repeatable."
)
@click.option("--duration", metavar="DURATION", help="Only transactions open at least this long, such as 90s or 1h30m.")
@click.option("--id-pattern", metavar="REGEX", help="Only ids that fully match this RE2 expression.")
@click.pass_obj
def list_command(
    settings: Settings,
    /,
    *,
    states: tuple[str, ...],
    producer_ids: tuple[int, ...],
    duration: str | None,
    id_pattern: str | None,
) -> None:
    """List transactional ids and their open transactions."""
    work = partial(
        list_transactions,
        states=states,
        producer_ids=producer_ids,
        open_for_ms_min=None if duration is None else parse_duration_ms(duration),
        id_pattern=id_pattern,
    )
    found = run_with_client(settings, work)
    listed_at_ms = now_ms()
    rows: Iterable[Row] = (transaction_row(description, now_ms=listed_at_ms) for description in found)
    output = settings.output_of_list()
    write_rows(map(format_transaction, rows) if output == "table" else rows, columns=LIST_COLUMNS, output=output)


@txn.command()
@click.argument("transactional_id", metavar="ID", shell_complete=complete_transactional_ids)
@click.pass_obj
def describe(settings: Settings, /, *, transactional_id: str) -> None:
    """Show the transaction of ID: when it started, and which partitions it includes.

    A read_committed consumer cannot read past a partition's last stable offset. Groups that have reached that offset
    are listed as waiting.
    """
    described = run_with_client(settings, lambda client: describe_transaction(client, transactional_id))
    output = settings.output_of_list()
    if output != "table":
        write_object({**described.transaction, "partitions": described.partitions}, output=output)
        return
    write_object(format_transaction(described.transaction), output=output)
    if described.partitions:
        write_line("")
        write_rows(described.partitions, columns=_PARTITION_COLUMNS, output=output)


@txn.command()
@click.argument("targets", metavar="TOPIC[:PARTITION]...", nargs=-1, required=True, shell_complete=complete_topics)
@click.pass_obj
def producers(settings: Settings, /, *, targets: tuple[str, ...]) -> None:
    """List the producer state of each TOPIC or PARTITION."""
    rows = run_with_client(settings, lambda client: describe_producers(client, targets))
    _write(rows, columns=_PRODUCER_COLUMNS, settings=settings)


@txn.command("find-hanging")
@click.argument("targets", metavar="[TOPIC[:PARTITION]]...", nargs=-1, shell_complete=complete_topics)
@click.pass_obj
def find_hanging_command(settings: Settings, /, *, targets: tuple[str, ...]) -> None:
    """Find open transactions that no coordinator will end, in the given partitions or in all of them.

    A hanging transaction blocks read_committed consumers until it is aborted. Each row shows the command that aborts
    it. A row has no command if the coordinator is unavailable, because it may still end the transaction.
    """
    rows, count = run_with_client(settings, lambda client: describe_hanging(client, targets))
    _write(rows, columns=_HANGING_COLUMNS, settings=settings)
    if not rows:
        settings.say(f"no hanging transactions in {count} partitions")
    undecided = sum(row["undecided"] is True for row in rows)
    if undecided:
        settings.say(f"{undecided} may not be hanging: the coordinator is unavailable; see the broker's log")


txn.add_command(abort)
txn.add_command(watch)


async def describe_transaction(client: Client, transactional_id: str) -> DescribedTransaction:
    """Fetch the transaction of a transactional id, with the state of its partitions.

    Raises:
        NotFoundError: the transactional id does not exist.
    """
    description = await client.describe_transaction(transactional_id)
    row = transaction_row(description, now_ms=now_ms())
    waiting = description.partitions if description.is_open else ()
    producers_of = await client.describe_producers(await existing(client, waiting))
    held = await held_partitions(client, waiting)
    partitions: list[Row] = []
    for topic_partition in description.partitions:
        own = (found for found in producers_of.get(topic_partition, ()) if found.producer_id == description.producer_id)
        partitions.append(
            {
                **_partition_row(topic_partition),
                "start_offset": next((found.txn_start_offset for found in own), None),
                **held_row(held.get(topic_partition)),
            }
        )
    return DescribedTransaction(row, partitions)


async def describe_producers(client: Client, targets: Collection[str]) -> list[Row]:
    """Return a row for each producer of each partition."""
    topic_partitions = await target_partitions(client, targets)
    found = await client.describe_producers(topic_partitions)
    return [
        _producer_row(topic_partition, producer)
        for topic_partition in topic_partitions
        for producer in found[topic_partition]
    ]


async def describe_hanging(client: Client, targets: Collection[str]) -> tuple[list[Row], int]:
    """Return a row for each hanging transaction, and the number of partitions checked."""
    topic_partitions = await target_partitions(client, targets)
    hanging = await find_hanging(client, topic_partitions)
    held = await held_partitions(client, {found.topic_partition for found in hanging})
    rows = [await _hanging_row(client, found, held[found.topic_partition]) for found in hanging]
    return rows, len(topic_partitions)


async def target_partitions(client: Client, targets: Collection[str]) -> list[TopicPartition]:
    """Return the named partitions, or by default every partition that can hold a transaction.

    Raises:
        NotFoundError: a named topic or partition does not exist.
    """
    if not targets:
        topics = await client.list_topics(include_internal=True)
        return [
            TopicPartition(topic.name, number)
            for topic in topics
            if topic.name != WITHOUT_TRANSACTIONS
            for number in range(topic.partition_count)
        ]
    topic_partitions: set[TopicPartition] = set()
    for target in targets:
        topic_name, number = split_target(target)
        topic_partitions.update(await find_partitions(client, topic_name, () if number is None else (number,)))
    return sorted(topic_partitions)


def held_row(held: HeldPartition | None) -> Row:
    """Return the columns that show where consumers of a partition are blocked."""
    return {
        "last_stable_offset": None if held is None else held.last_stable_offset,
        "end_offset": None if held is None else held.end_offset,
        "waiting_groups": None if held is None else list(held.waiting_groups),
    }


async def _hanging_row(client: Client, found: OpenTransaction, held: HeldPartition) -> Row:
    topic_partition, start_offset = found.topic_partition, found.start_offset
    since_ms = await started_at(client, topic_partition, start_offset)
    is_first = held.last_stable_offset == start_offset  # only the earliest open transaction blocks consumers
    return {
        **_partition_row(topic_partition),
        "start_offset": start_offset,
        "started_at": since_ms if since_ms is not None else found.producer.last_timestamp_ms,
        "transactional_id": None if found.coordinated is None else found.coordinated.transactional_id,
        "producer_id": found.producer.producer_id,
        "producer_epoch": found.producer.producer_epoch,
        "coordinator_epoch": found.producer.coordinator_epoch,
        "last_timestamp": found.producer.last_timestamp_ms,
        **held_row(held),
        "waiting_groups": list(held.waiting_groups) if is_first else [],
        "undecided": found.is_undecided,
        "command": None if found.is_undecided else _abort_command(topic_partition, start_offset),
    }


def _abort_command(topic_partition: TopicPartition, start_offset: int) -> str:
    return f"exactlog txn abort {topic_partition.topic}:{topic_partition.partition} --start-offset {start_offset}"


def _producer_row(topic_partition: TopicPartition, producer: ActiveProducer) -> Row:
    return {
        **_partition_row(topic_partition),
        "producer_id": producer.producer_id,
        "producer_epoch": producer.producer_epoch,
        "last_sequence": producer.last_sequence,
        "last_timestamp": producer.last_timestamp_ms,
        "coordinator_epoch": producer.coordinator_epoch,
        "start_offset": producer.txn_start_offset,
    }


def _partition_row(topic_partition: TopicPartition) -> Row:
    return {"topic": topic_partition.topic, "partition": topic_partition.partition}


def _write(rows: Iterable[Row], *, columns: tuple[str, ...], settings: Settings) -> None:
    output = settings.output_of_list()
    write_rows(map(format_times, rows) if output == "table" else rows, columns=columns, output=output)
