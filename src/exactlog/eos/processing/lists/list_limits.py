"""Chooses the length of a batch handler's next list, and so finds a bad record by bisection.

The records of a failed list are *suspects*. Each further list has half of the remaining suspects, until one record
fails alone or none remains. The lists then grow again from one record, because bad records often come together, and a
search from the full length would repeat up to a thousand good ones for each of them.
"""

import logging
from collections.abc import Sequence

from exactlog.eos.consumer_state import PartitionKey
from exactlog.eos.processing.batch import BATCH_BYTES_MAX
from exactlog.eos.processing.lists.list_outages import ListOutages
from exactlog.eos.processing.records import Record, partition_of

_logger = logging.getLogger("exactlog.eos")


class ListLimits:
    """The longest list of each partition. It outlasts the clients, because a timeout replaces them."""

    def __init__(self, records_max: int) -> None:
        self._records_max = records_max
        self._limits: dict[PartitionKey, int] = {}
        self._suspects: dict[PartitionKey, int] = {}
        self._outages = ListOutages(records_max)
        self._logged: set[type] = set()

    def limit(self, partition: PartitionKey) -> int:
        limit = self._suspects.get(partition, 0) // 2 or self._limits.get(partition, self._records_max)
        return min(limit, self._outages.limit(partition))

    def note_outage(self, records: Sequence[Record]) -> None:
        self._outages.note_outage(partition_of(records[0]), len(records))

    def note_success(self, partition: PartitionKey, record_count: int, output_bytes: int) -> None:
        self._outages.note_success(partition, record_count)
        if self._suspects.get(partition, 0) > 0:
            self._suspects[partition] = max(self._suspects[partition] - record_count, 0)
        elif partition in self._limits and 2 * output_bytes <= BATCH_BYTES_MAX:
            self._limits[partition] = min(2 * self._limits[partition], self._records_max)

    def halve(self, records: Sequence[Record], error: BaseException) -> None:
        partition = partition_of(records[0])
        self._limits[partition], self._suspects[partition] = 1, len(records)
        if len(records) > 1 and type(error) not in self._logged:  # an error that only lists cause would stay unseen
            self._logged.add(type(error))
            _logger.warning(
                "A call for %d records from offset %d of %s-%d has failed, so its list is halved. This is logged once "
                "for each type of error: %r",
                *(len(records), records[0].offset(), *partition, error),
            )
