"""Distinguishes a consumer that has read records from one that has passed only transaction markers.

Both move its position past the group's offset. A block without offsets may commit after markers, but after records
its output would be repeated. The block cannot see whether it has any output, because its body may use the producer
directly. The libraries do not report what moved a position either, so the consumer reads those offsets again.
"""

from collections.abc import Mapping
from time import monotonic
from typing import Final

from exactlog.eos.client import TransactionalClient
from exactlog.eos.consumer_state import Membership, PartitionKey
from exactlog.eos.errors import RebalancedError, RetriableError

_POLL_PAUSE_S: Final = 0.005


async def partitions_with_records(
    client: TransactionalClient, passed: Mapping[PartitionKey, range], membership: Membership, *, timeout_s: float
) -> list[PartitionKey]:
    """Return the partitions that have a record among the given offsets, which the consumer has passed.

    Unless the result is empty, the caller must rewind the consumer, and so it must after an error.
    """
    deadline = monotonic() + timeout_s
    for partition, offsets in passed.items():
        await client.seek(partition, offsets.start)
    firsts: dict[PartitionKey, int] = {}  # also of other partitions, whose new records the program must still get
    pending = set(passed)
    while pending:
        if monotonic() >= deadline:
            raise RetriableError(f"cannot check what the consumer has read from {sorted(pending)}: the fetch timed out")
        if (record := await client.poll(timeout_s=timeout_s)) is None:
            await client.pause(_POLL_PAUSE_S)
        else:
            firsts.setdefault(*record)
        if await client.membership() != membership:
            raise RebalancedError("the consumer's group rebalanced during the transaction")
        positions = client.read_positions()
        pending = {each for each in pending - firsts.keys() if positions.get(each, -1) < passed[each].stop}
    found = sorted(each for each, offset in firsts.items() if offset in passed.get(each, ()))
    for partition in firsts.keys() - found:
        await client.seek(partition, firsts[partition])
    return found
