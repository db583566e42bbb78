"""Determines the outcome of transactions for readers that use the log without a broker.

A marker ends everything that its producer wrote to the partition since its previous marker, so a batch's outcome is
given by its producer's next marker. Markers are read from the log itself. The aborted-transaction index can lag while a
broker runs, and a reader that trusted it would return aborted records.
"""

from collections import deque
from collections.abc import Iterator
from typing import Final, NamedTuple

from exactlog.core.model.errors import DamageError, DecodeError
from exactlog.core.model.ids import Offset, ProducerId
from exactlog.core.record.batch_format import BatchHeader, crc_is_valid
from exactlog.core.record.control_record_format import decode_marker
from exactlog.core.record.record_format import decode_records
from exactlog.storage.segments.segment import Segment

_HINT: Final = "run `exactlog log verify` for details"


class StoredBatch(NamedTuple):
    """The location and header of a batch."""

    segment: Segment
    position: int
    header: BatchHeader

    def read(self) -> bytes:
        """Read the batch and check its CRC.

        Raises:
            DamageError: the batch is truncated or corrupt.
        """
        batch = self.segment.read_batch(self.position, self.header)
        if len(batch) < self.header.size_bytes:
            raise DamageError(f"{self.segment.path} ends inside the batch at byte {self.position}")
        if not crc_is_valid(batch):
            raise DamageError(f"{self.segment.path}: the batch at byte {self.position} does not match its checksum")
        return batch


class TransactionOutcomes:
    """Finds the marker that ends each queried batch's transaction. Queries must be in ascending offset order.

    It scans ahead of the reader, at most once over the log and only as far as a query requires. It keeps one integer
    for each marker that it passes.

    Args:
        batches: all batches, from the first one to be queried to a point where all their transactions have ended.
    """

    def __init__(self, batches: Iterator[StoredBatch]) -> None:
        self._batches = batches
        self._markers: dict[ProducerId, deque[int]] = {}  # each marker is 2 * offset + is_commit

    def is_aborted(self, batch: StoredBatch) -> bool:
        """Return whether a transactional batch belongs to an aborted transaction.

        Raises:
            DamageError: no marker follows, or a batch on the way to it is corrupt.
        """
        producer_id, offset = batch.header.producer_id, batch.header.base_offset
        markers = self._markers.setdefault(producer_id, deque())
        while markers and markers[0] // 2 < offset:
            markers.popleft()
        while not markers:
            self._scan_to_next_marker(batch)
        return markers[0] % 2 == 0

    def _scan_to_next_marker(self, queried: StoredBatch) -> None:
        """Scan forward and record the next marker of any producer after the queried batch."""
        for batch in self._batches:
            if batch.header.is_control and batch.header.base_offset > queried.header.base_offset:
                for offset, is_commit in _markers_of(batch):
                    self._markers.setdefault(batch.header.producer_id, deque()).append(2 * offset + is_commit)
                return
        raise DamageError(
            f"{queried.segment.path}: the transaction of producer {queried.header.producer_id} at offset "
            f"{queried.header.base_offset} has no marker, although it is below the last stable offset",
            hint=_HINT,
        )


def _markers_of(batch: StoredBatch) -> list[tuple[Offset, bool]]:
    try:
        return [
            (record.offset, marker.is_commit)
            for record in decode_records(batch.read())
            if (marker := decode_marker(record)) is not None
        ]
    except DecodeError as error:
        raise DamageError(f"{batch.segment.path}, byte {batch.position}: {error}", hint=_HINT) from error
