"""Describes transactions and the consumer groups that wait on them, and aborts them."""

from collections import defaultdict
from collections.abc import Collection

from exactlog.client.transactions import ONGOING, TransactionDescription
from exactlog.core.model.errors import NotFoundError
from exactlog.core.model.ids import ProducerId, TopicPartition
from exactlog.core.model.topic_name import TRANSACTION_STATE
from exactlog.http.caller import Caller
from exactlog.http.models import AbortResult, PartitionName, Transaction, TransactionPartition
from exactlog.http.operations.group_waits import Wait, find_waits
from exactlog.http.operations.log_scan import DATA_STATES, scan
from exactlog.http.problems import ProblemError


async def list_transactions(caller: Caller, states: Collection[str] = ()) -> list[TransactionDescription]:
    """Return the transactional ids that the caller may describe, sorted by name. This opens no partitions."""
    if not _has_transactions(caller):
        return []
    client = await caller.client()
    listings = await client.list_transactions(states=states)
    described = await client.describe_transactions([listing.transactional_id for listing in listings])
    return sorted(described.values(), key=lambda each: each.transactional_id)


async def describe_transaction(caller: Caller, transactional_id: str) -> Transaction:
    """Describe one transactional id. Raise `NotFoundError` if it does not exist."""
    if not _has_transactions(caller):
        raise NotFoundError(f"transactional id {transactional_id} does not exist")
    client = await caller.client()
    return (await with_partitions(caller, [await client.describe_transaction(transactional_id)]))[0]


async def abort_transaction(caller: Caller, transactional_id: str, *, started_at: int | None = None) -> AbortResult:
    """Abort an id's open transaction and fence its producer. With `started_at`, only the one that began then."""
    found = await describe_transaction(caller, transactional_id)
    if found.state != ONGOING:
        detail = f"transaction {transactional_id} is {found.state}, so there is nothing to abort"
        raise ProblemError(409, "transaction-state", detail)
    if started_at is not None and started_at != found.started_at:
        detail = f"that transaction of {transactional_id} has ended and a new one is open; nothing was aborted"
        raise ProblemError(409, "transaction-state", detail)
    async with caller.changing() as client:
        taken = await client.fence_producers(transactional_id, timeout_ms=found.timeout_ms)
    if any(_has_committed(caller, each) for each in found.partitions):
        detail = f"transaction {transactional_id} committed before it could be aborted; its producer is now fenced"
        raise ProblemError(409, "transaction-state", detail)
    return AbortResult(
        transactional_id=transactional_id,
        aborted=True,
        partitions=[PartitionName(each.topic, each.partition) for each in found.partitions],
        producer_id=taken.producer_id,
        producer_epoch=taken.producer_epoch,
        unblocked_groups=found.waiting_groups,
    )


def _has_committed(caller: Caller, partition: TransactionPartition) -> bool:
    """Return whether the transaction that was open in the partition has committed since it was described."""
    log, start = caller.open_log(TopicPartition(partition.topic, partition.partition)), partition.start_offset
    if log is None or start is None or start < log.log_start_offset:
        return False
    found, _ = scan(log, start, log.high_watermark, states=DATA_STATES, limit=1)
    return bool(found) and found[0].state == "committed"


def _has_transactions(caller: Caller) -> bool:
    """Return whether any transactional id can exist. Querying the coordinator earlier would create its topic."""
    services = caller.services
    return services.transactions.is_enabled and services.topics.by_name(TRANSACTION_STATE) is not None


async def with_partitions(caller: Caller, descriptions: Collection[TransactionDescription]) -> list[Transaction]:
    """Add the state of each transaction's partitions, and the groups that wait on it."""
    keys = {key for each in descriptions for key in each.partitions}
    waits: defaultdict[int, list[Wait]] = defaultdict(list)
    if any(each.is_open for each in descriptions):
        await caller.open(list(keys))
        for wait in await find_waits(caller):
            waits[wait.producer_id].append(wait)
    now_ms = caller.services.clock.now_ms()
    transactions = []
    for each in descriptions:
        started_at = each.started_at_ms if each.is_open else None
        own = waits[each.producer_id]
        transactions.append(
            Transaction(
                transactional_id=each.transactional_id,
                state=each.state,
                producer_id=each.producer_id,
                producer_epoch=each.producer_epoch,
                timeout_ms=each.timeout_ms,
                started_at=started_at,
                open_for_ms=None if started_at is None else max(0, now_ms - started_at),
                partitions=[_partition_of(caller, each.producer_id, key, own) for key in each.partitions],
                waiting_groups=sorted({wait.group for wait in own}),
            )
        )
    return transactions


def _partition_of(
    caller: Caller, producer_id: ProducerId, key: TopicPartition, waits: list[Wait]
) -> TransactionPartition:
    log = caller.open_log(key)
    producer = None if log is None else log.committed.producers.get(producer_id)
    start_offset = None if producer is None else producer.txn_start_offset
    return TransactionPartition(
        key.topic,
        key.partition,
        start_offset=start_offset,
        last_stable_offset=None if log is None else log.last_stable_offset,
        end_offset=None if log is None else log.high_watermark,
        waiting_groups=sorted(each.group for each in waits if each.partition == key),
    )
