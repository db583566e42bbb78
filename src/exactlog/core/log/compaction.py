"""The rules of key compaction: which records of each batch are kept, and for how long.

They follow Apache Kafka's ``Cleaner`` (KIP-58, KIP-98, KIP-534; trunk of August 2026):

- The newest record of a key is kept. Records outside the compacted part of the log do not supersede it.
- Older records and records without a key are removed.
- A tombstone that is the newest record of its key is kept until its delete horizon. The first compaction sets the
  horizon to now + `delete.retention.ms` and stores it in the batch header.
- Records of aborted transactions are removed and never supersede other records.
- A transaction marker is kept while any batch of its transaction remains, and then until its delete horizon.
- A producer's last batch is kept, empty if necessary, so that its sequence can be recovered from the log. A marker that
  is the only evidence of a producer's epoch is kept whole. Kafka removes its record instead.
- The log's last record is kept even if it is an expired tombstone or marker. A librdkafka reader's position moves only
  with records and markers, so it would never reach the end offset. Kafka keeps it by not compacting an idle segment.

A key of 47 bytes or more is identified by a BLAKE2b digest of that size. Only a limited number of keys is held at once,
and more keys need several passes. Each pass collects the keys of the next part of the log, then scans the log once from
its start and removes the older records of those keys.
"""

from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping
from enum import Enum
from typing import Final

import msgspec

from exactlog.core.log.aborted_index_format import AbortedTransaction
from exactlog.core.log.producer_state import ProducerEntry
from exactlog.core.model.ids import Offset, ProducerEpoch, ProducerId
from exactlog.core.model.limits import COMPACTION_KEYS_MAX
from exactlog.core.record.batch_format import DELETE_HORIZON_BIT, BatchHeader
from exactlog.core.record.batch_rewriting import KeptRecords
from exactlog.core.record.key_scan import RecordSelection, collect_keys
from exactlog.core.record.record_scan import RecordCursor

Pause = Callable[[], None]
"""Called every few records, so that a background thread can yield within a large batch."""


class KeyOffsets:
    """The newest offset of each key in one part of the log.

    Attributes:
        end_offset: the exclusive end of that part.
    """

    def __init__(self, start_offset: int, *, keys_max: int = COMPACTION_KEYS_MAX) -> None:
        self.end_offset = Offset(start_offset)
        self._keys_max = keys_max
        self._offsets: dict[bytes, int] = {}

    def __len__(self) -> int:
        return len(self._offsets)

    def has_room_for(self, header: BatchHeader) -> bool:
        """Return whether the batch's keys fit. An empty map accepts any batch, so that every pass makes progress."""
        return not self._offsets or len(self._offsets) + header.record_count <= self._keys_max

    def take(self, header: BatchHeader, records: RecordCursor | None, *, pause: Pause = lambda: None) -> None:
        """Add the keys of the next batch. Pass no records for a marker or an aborted batch."""
        while records is not None and not collect_keys(records, header.base_offset, self._offsets):
            pause()
        self.end_offset = header.next_offset

    def select(self, header: BatchHeader, records: RecordCursor, *, tombstones_from: int) -> RecordSelection:
        """Begin to select the records of a batch that have no newer record in this part of the log."""
        return RecordSelection(records, header.base_offset, self._offsets, tombstones_from)


class AbortedRanges:
    """The offset ranges of aborted transactions. Queries must be made in ascending offset order."""

    def __init__(self, aborted: Iterable[AbortedTransaction]) -> None:
        ranges: defaultdict[ProducerId, list[tuple[int, int]]] = defaultdict(list)
        for transaction in aborted:
            ranges[transaction.producer_id].append((transaction.first_offset, transaction.last_offset))
        self._ranges = {producer_id: sorted(found, reverse=True) for producer_id, found in ranges.items()}

    def has(self, header: BatchHeader) -> bool:
        """Return whether a data batch belongs to an aborted transaction."""
        ranges = self._ranges.get(header.producer_id) if header.is_transactional else None
        while ranges and ranges[-1][1] < header.base_offset:
            ranges.pop()
        return bool(ranges) and ranges[-1][0] <= header.base_offset  # type: ignore[index]  # bool() excludes None


class LastOfProducer(msgspec.Struct, frozen=True):
    """A producer's epoch and its last data offset, which is None if it has written no data in this epoch."""

    last_offset: Offset | None
    producer_epoch: ProducerEpoch


def last_of_producers(entries: Iterable[ProducerEntry]) -> dict[ProducerId, LastOfProducer]:
    """Identify each producer's last batch, which compaction must keep."""
    return {
        entry.producer_id: LastOfProducer(entry.batches[-1].offset_end if entry.batches else None, entry.producer_epoch)
        for entry in entries
    }


class Fate(Enum):
    """The effect of compaction on a batch."""

    AS_IS = "as is"
    WITH_RECORDS = "with fewer records, or with a delete horizon"
    EMPTY = "without records"
    GONE = "gone"


class BatchDecision(msgspec.Struct, frozen=True):
    """The compaction decision for one batch.

    Attributes:
        kept: the records to keep, for `WITH_RECORDS`.
        delete_horizon_ms: the delete horizon to set, or None to leave it unchanged.
    """

    fate: Fate
    kept: KeptRecords | None = None
    delete_horizon_ms: int | None = None


_AS_IS: Final = BatchDecision(Fate.AS_IS)
_EMPTY: Final = BatchDecision(Fate.EMPTY)
_GONE: Final = BatchDecision(Fate.GONE)

ReadRecords = Callable[[], RecordCursor]
"""Reads the records of the current batch. It is called only if the decision depends on them."""


class BatchFilter:
    """Decides what to keep of each batch during one pass over the log.

    Args:
        keys: the newest offset of each key in this pass.
        aborted: the aborted transactions.
        last_batches: the last batch of each known producer.
        now_ms: the current time.
        delete_retention_ms: how long from now tombstones and markers are kept.
        log_end_offset: the offset after the log's last record, if it is known.

    Attributes:
        removed_tombstones_end: the offset after the last expired tombstone that no newer record replaces, or None.
    """

    def __init__(
        self,
        keys: KeyOffsets,
        aborted: AbortedRanges,
        last_batches: Mapping[ProducerId, LastOfProducer],
        *,
        now_ms: int,
        delete_retention_ms: int,
        log_end_offset: int | None = None,
        pause: Pause = lambda: None,
    ) -> None:
        self.removed_tombstones_end: int | None = None
        self._log_end_offset = log_end_offset
        self._pause = pause
        self._keys = keys
        self._aborted = aborted
        self._last_batches = last_batches
        self._now_ms = now_ms
        self._horizon_ms = now_ms + delete_retention_ms
        self._producers_with_kept_data: set[ProducerId] = (
            set()
        )  # producers whose current transaction has a retained batch

    def decide(self, header: BatchHeader, read: ReadRecords, *, is_end_of_transaction: bool = False) -> BatchDecision:
        """Decide what to keep of the next batch in the log.

        Args:
            header: the batch's header.
            read: returns the batch's records.
            is_end_of_transaction: whether the batch holds a commit or abort marker. It is false for empty control
                batches and other control records.
        """
        if header.is_control:
            return self._decide_control(header, read, is_end_of_transaction=is_end_of_transaction)
        decision = self._decide_data(header, read)
        if header.is_transactional and decision.fate is not Fate.GONE:
            self._producers_with_kept_data.add(header.producer_id)
        return decision

    def _decide_control(self, header: BatchHeader, read: ReadRecords, *, is_end_of_transaction: bool) -> BatchDecision:
        if not header.record_count:
            return _AS_IS if self._is_last_of_producer(header) else _GONE
        if not is_end_of_transaction:
            return _AS_IS
        has_data = header.producer_id in self._producers_with_kept_data
        self._producers_with_kept_data.discard(header.producer_id)
        if has_data:
            return _AS_IS
        if not header.attributes & DELETE_HORIZON_BIT:
            return BatchDecision(Fate.WITH_RECORDS, KeptRecords(read().content, header.record_count), self._horizon_ms)
        is_due = self._now_ms >= header.base_timestamp and header.next_offset != self._log_end_offset
        return _GONE if is_due and not self._is_last_of_producer(header) else _AS_IS

    def _decide_data(self, header: BatchHeader, read: ReadRecords) -> BatchDecision:
        if self._aborted.has(header) or not header.record_count:
            return self._without_records(header)
        if header.base_offset >= self._keys.end_offset:
            return _AS_IS
        has_horizon = bool(header.attributes & DELETE_HORIZON_BIT)
        tombstones_from = 0
        if has_horizon and self._now_ms >= header.base_timestamp:
            tombstones_from = header.next_offset - (header.next_offset == self._log_end_offset)
        found = self._keys.select(header, read(), tombstones_from=tombstones_from)
        while not found.scan():
            self._pause()
        self.removed_tombstones_end = found.expired_end or self.removed_tombstones_end
        if not found.count:
            return self._without_records(header)
        needs_horizon = not has_horizon and found.has_tombstone
        if found.count == header.record_count and not needs_horizon:
            return _AS_IS
        kept = KeptRecords(found.content(), found.count, found.largest_delta)
        return BatchDecision(Fate.WITH_RECORDS, kept, self._horizon_ms if needs_horizon else None)

    def _without_records(self, header: BatchHeader) -> BatchDecision:
        if not self._is_last_of_producer(header):
            return _GONE
        return _EMPTY if header.record_count else _AS_IS

    def _is_last_of_producer(self, header: BatchHeader) -> bool:
        last = self._last_batches.get(header.producer_id) if header.has_producer_id else None
        if last is None:
            return False
        if last.last_offset is not None:
            return header.last_offset == last.last_offset
        return header.is_control and header.producer_epoch == last.producer_epoch
