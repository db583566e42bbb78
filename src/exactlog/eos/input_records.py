"""The consumed records that a transaction block was given."""

from collections.abc import Callable, Collection, Iterable, Mapping
from itertools import chain
from typing import Any, TypeAlias

from exactlog.eos.consumer_state import PartitionKey
from exactlog.eos.errors import RebalancedError

Records: TypeAlias = Collection[Any] | Mapping[Any, Collection[Any]]
"""A list of records, or the lists by partition that aiokafka's `getmany` returns."""


class InputRecords:
    """Tracks the offsets of a block's records, including those that its body adds to the list or removes from it."""

    def __init__(self, records: Records, locate: Callable[[Any], tuple[PartitionKey, int]]) -> None:
        self._records = records
        self._locate = locate
        self.offsets: dict[PartitionKey, set[int]] = {}

    def ranges(self) -> dict[PartitionKey, range]:
        """Return the range of offsets in each partition.

        Raises:
            RebalancedError: a record is listed twice, as happens if a batch is collected across a rebalance.
        """
        listed: dict[PartitionKey, set[int]] = {}
        for partition, offset in map(self._locate, self._flattened()):
            offsets = listed.setdefault(partition, set())
            if offset in offsets:
                raise stale_record(partition, offset, "is listed twice")
            offsets.add(offset)
        for partition, offsets in listed.items():
            self.offsets.setdefault(partition, set()).update(offsets)
        return {partition: range(min(offsets), max(offsets) + 1) for partition, offsets in self.offsets.items()}

    def _flattened(self) -> Iterable[Any]:
        return chain.from_iterable(self._records.values()) if isinstance(self._records, Mapping) else self._records


def stale_record(partition: PartitionKey, offset: int, problem: str) -> RebalancedError:
    topic, index = partition
    return RebalancedError(
        f"the record at offset {offset} of {topic}-{index} {problem}",
        hint="discard the records that you hold, and continue reading; the consumer must have auto-commit disabled",
    )
