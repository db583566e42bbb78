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

A key of 16 bytes or more is identified by a 16-byte BLAKE2b digest. Only a limited number of keys is held at a time,
and more keys need several passes. Each pass collects the keys of the next part of the log, then scans the log once from
its start and removes the older records of those keys.
"""

import hashlib
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from enum import Enum
from typing import Final

import msgspec

from exactlog.core.log.aborted_index_format import AbortedTransaction
from exactlog.core.log.producer_state import ProducerEntry
from exactlog.core.model.ids import Offset, ProducerEpoch, ProducerId
from exactlog.core.model.limits import COMPACTION_KEYS_MAX
from exactlog.core.record.batch_format import DELETE_HORIZON_BIT, BatchHeader
from exactlog.core.record.batch_rewriting import RecordSpan, StoredRecords

_DIGEST_BYTES: Final = 16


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

    def take(self, header: BatchHeader, spans: Iterable[RecordSpan]) -> None:
        """Add the keys of the next batch. Pass no spans for a marker or an aborted batch."""
        for span in spans:
            if span.key is not None:
                self._offsets[_digest(span.key)] = span.offset
        self.end_offset = header.next_offset

    def has_newer(self, key: bytes, offset: int) -> bool:
        """Return whether this part of the log has a record with the key after `offset`."""
        return self._offsets.get(_digest(key), -1) > offset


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
        stored: the batch's records, if they were read.
        kept: the records to keep, for `WITH_RECORDS`.
        delete_horizon_ms: the delete horizon to set, or None to leave it unchanged.
    """

    fate: Fate
    stored: StoredRecords | None = None
    kept: Sequence[RecordSpan] = ()
    delete_horizon_ms: int | None = None


_AS_IS: Final = BatchDecision(Fate.AS_IS)
_EMPTY: Final = BatchDecision(Fate.EMPTY)
_GONE: Final = BatchDecision(Fate.GONE)

ReadRecords = Callable[[], StoredRecords]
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
        iterate: iterates over the records of a batch. It lets the caller pause within a large batch.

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
        iterate: Callable[[Sequence[RecordSpan]], Iterable[RecordSpan]] = iter,
    ) -> None:
        self.removed_tombstones_end: int | None = None
        self._log_end_offset = log_end_offset
        self._iterate = iterate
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
            stored = read()
            return BatchDecision(Fate.WITH_RECORDS, stored, stored.spans, self._horizon_ms)
        is_due = self._now_ms >= header.base_timestamp and header.next_offset != self._log_end_offset
        return _GONE if is_due and not self._is_last_of_producer(header) else _AS_IS

    def _decide_data(self, header: BatchHeader, read: ReadRecords) -> BatchDecision:
        if self._aborted.has(header) or not header.record_count:
            return self._without_records(header)
        if header.base_offset >= self._keys.end_offset:
            return _AS_IS
        stored = read()
        has_horizon = bool(header.attributes & DELETE_HORIZON_BIT)
        keeps_tombstones = not has_horizon or self._now_ms < header.base_timestamp
        kept = [span for span in self._iterate(stored.spans) if self._is_kept(span, keeps_tombstones=keeps_tombstones)]
        if not kept:
            return self._without_records(header)
        needs_horizon = not has_horizon and any(span.is_tombstone for span in kept)
        if len(kept) == len(stored.spans) and not needs_horizon:
            return _AS_IS
        return BatchDecision(Fate.WITH_RECORDS, stored, kept, self._horizon_ms if needs_horizon else None)

    def _is_kept(self, span: RecordSpan, *, keeps_tombstones: bool) -> bool:
        if span.key is None or self._keys.has_newer(span.key, span.offset):
            return False
        if span.is_tombstone and not keeps_tombstones and span.offset + 1 != self._log_end_offset:
            self.removed_tombstones_end = span.offset + 1
            return False
        return True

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


def _digest(key: bytes) -> bytes:
    return key if len(key) < _DIGEST_BYTES else hashlib.blake2b(key, digest_size=_DIGEST_BYTES).digest()
