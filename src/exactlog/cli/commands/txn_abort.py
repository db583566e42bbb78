"""`exactlog txn abort`: abort another producer's transaction.

Given a transactional id, the coordinator aborts the transaction and fences the producer. Given a partition and an
offset, an abort marker is written to that partition only. That form is for transactions that no coordinator knows.
"""

import click

from exactlog.cli.arguments.completion_names import complete_transactional_ids
from exactlog.cli.arguments.offsets import find_partitions
from exactlog.cli.arguments.targets import split_target
from exactlog.cli.client import run_with_client
from exactlog.cli.errors import InvalidUsageError
from exactlog.cli.formats.output import Row, write_object
from exactlog.cli.settings import Command, Settings
from exactlog.client.hanging_transactions import held_partitions, open_transactions
from exactlog.client.ports import Client
from exactlog.client.transactions import ONGOING
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import KafkaError, NotFoundError, UnavailableError
from exactlog.core.model.ids import TopicPartition


@click.command(cls=Command)
@click.argument("target", metavar="ID|TOPIC:PARTITION", shell_complete=complete_transactional_ids)
@click.option(
    "--start-offset",
    type=click.IntRange(0),
    help="First offset of the hanging transaction in TOPIC:PARTITION, as printed by find-hanging.",
)
@click.option("--yes", is_flag=True, help="Confirm that the producer of ID will be fenced.")
@click.option("--force", is_flag=True, help="With --start-offset: abort even if a coordinator may still end it.")
@click.pass_obj
def abort(settings: Settings, /, *, target: str, start_offset: int | None, yes: bool, force: bool) -> None:
    """Abort the open transaction of ID, or a hanging transaction in TOPIC:PARTITION.

    Aborting by ID fences the producer: its next request fails, and it cannot write until it is restarted. A hanging
    transaction has no live producer, so aborting one fences nothing.
    """
    if start_offset is not None:
        topic_partition = _partition_of(target)
        row = run_with_client(
            settings, lambda client: abort_hanging(client, topic_partition, start_offset=start_offset, is_forced=force)
        )
    elif force:
        raise InvalidUsageError("--force requires --start-offset")
    elif not yes:
        raise InvalidUsageError(
            f"aborting the transaction of {target} discards its records and fences its producer, whose next request "
            "will fail",
            hint="Add --yes to confirm. To abort a hanging transaction, pass TOPIC:PARTITION and --start-offset.",
        )
    else:
        row = run_with_client(settings, lambda client: abort_by_id(client, target))
        settings.say(f"the producer of {target} is fenced; restart it if it is still running")
    write_object(row, output=settings.output_of_list())


async def abort_by_id(client: Client, transactional_id: str) -> Row:
    """Have the coordinator abort the transaction of a transactional id, which fences its producer.

    Raises:
        NotFoundError: the transactional id does not exist.
        KafkaError: INVALID_TXN_STATE, if it has no ongoing transaction.
    """
    described = await client.describe_transaction(transactional_id)
    if described.state != ONGOING:
        raise KafkaError(
            ErrorCode.INVALID_TXN_STATE,
            f"transaction {transactional_id} is {described.state}: there is nothing to abort",
            hint="The coordinator is already completing it." if described.is_open else "",
        )
    waited = await held_partitions(client, described.partitions)
    taken = await client.fence_producers(transactional_id, timeout_ms=described.timeout_ms)
    return {
        "transactional_id": transactional_id,
        "aborted": True,
        "partitions": [
            {"topic": topic_partition.topic, "partition": topic_partition.partition}
            for topic_partition in described.partitions
        ],
        "producer_id": taken.producer_id,
        "producer_epoch": taken.producer_epoch,
        "unblocked_groups": sorted({group for held in waited.values() for group in held.waiting_groups}),
    }


async def abort_hanging(client: Client, topic_partition: TopicPartition, *, start_offset: int, is_forced: bool) -> Row:
    """Write an abort marker for the transaction that starts at `start_offset` of a partition.

    Raises:
        NotFoundError: no open transaction starts at that offset.
        UnavailableError: the coordinator is unavailable, and `is_forced` is false.
        KafkaError: INVALID_TXN_STATE, if a coordinator will end the transaction and `is_forced` is false.
    """
    name = f"{topic_partition.topic}:{topic_partition.partition}"
    await find_partitions(client, topic_partition.topic, (topic_partition.partition,))
    present = await open_transactions(client, (topic_partition,))
    found = next((transaction for transaction in present if transaction.start_offset == start_offset), None)
    if found is None:
        starts = ", ".join(str(transaction.start_offset) for transaction in present)
        raise NotFoundError(
            f"no open transaction of {name} begins at offset {start_offset}",
            hint=f"Open transactions begin at {starts}." if starts else "The partition has no open transaction.",
        )
    if found.is_undecided and not is_forced:
        raise UnavailableError(
            f"the coordinator of the transaction at offset {start_offset} of {name} is "
            "unavailable and may still commit it",
            hint="Check the broker's log and retry when the coordinator is back, or add --force to abort anyway.",
        )
    if found.coordinated is not None and not found.hangs and not is_forced:
        transactional_id = found.coordinated.transactional_id
        raise KafkaError(
            ErrorCode.INVALID_TXN_STATE,
            f"the transaction is not hanging: it belongs to {transactional_id} and is {found.coordinated.state}; "
            "aborting it in only one partition would break its atomicity",
            hint=f"Use `exactlog txn abort {transactional_id} --yes` to abort all of it, or --force for only this "
            "partition.",
        )
    waited = await held_partitions(client, (topic_partition,))
    await client.write_abort_marker(
        topic_partition,
        producer_id=found.producer.producer_id,
        producer_epoch=found.producer.producer_epoch,
        coordinator_epoch=found.producer.coordinator_epoch or 0,
    )
    return {
        "topic": topic_partition.topic,
        "partition": topic_partition.partition,
        "start_offset": start_offset,
        "producer_id": found.producer.producer_id,
        "producer_epoch": found.producer.producer_epoch,
        "aborted": True,
        "unblocked_groups": list(waited[topic_partition].waiting_groups),
    }


def _partition_of(target: str) -> TopicPartition:
    topic, partition = split_target(target)
    if partition is None:
        raise InvalidUsageError(f"--start-offset requires a target of the form TOPIC:PARTITION, not {target!r}")
    return TopicPartition(topic, partition)
