"""The `.txnindex` file, which lists a segment's aborted transactions in Kafka's format (version 0).

Each row has 34 bytes, big-endian:

    0   2  version: 0
    2   8  producer id
    10  8  offset of the transaction's first record
    18  8  offset of its abort marker
    26  8  last stable offset after that marker

A row belongs to the segment that holds its marker, and rows are sorted by marker offset. A sealed file ends with the
same trailer as the other indexes (`index_format`). See docs/formats/aborted_index_format.md.
"""

import struct
from itertools import pairwise
from typing import Final

import msgspec

from exactlog.core.log.index_format import ReadRow, count_rows
from exactlog.core.model.errors import DamageError
from exactlog.core.model.ids import Offset, ProducerId

ABORTED_INDEX_ROW_SIZE: Final = 34

_VERSION: Final = 0
_ROW: Final = struct.Struct(">hqqqq")


class AbortedTransaction(msgspec.Struct, frozen=True, kw_only=True):
    """An aborted transaction in one partition.

    Attributes:
        first_offset: the offset of its first record.
        last_offset: the offset of its abort marker.
        last_stable_offset: the partition's last stable offset after the marker was written.
    """

    producer_id: ProducerId
    first_offset: Offset
    last_offset: Offset
    last_stable_offset: Offset


class AbortedInRange(msgspec.Struct, frozen=True):
    """The aborted transactions in one segment's index that overlap an offset range.

    Attributes:
        transactions: sorted by marker offset.
        is_complete: whether later segments are known to have no more transactions that overlap the range.
    """

    transactions: tuple[AbortedTransaction, ...]
    is_complete: bool


def encode_aborted_transaction(aborted: AbortedTransaction) -> bytes:
    return _ROW.pack(
        _VERSION, aborted.producer_id, aborted.first_offset, aborted.last_offset, aborted.last_stable_offset
    )


def decode_aborted_transaction(row: bytes) -> AbortedTransaction:
    """Decode one row.

    Raises:
        DamageError: the row is truncated, has an unknown version, or has inconsistent offsets.
    """
    if len(row) != ABORTED_INDEX_ROW_SIZE:
        raise DamageError(f"an aborted-transaction index row must have {ABORTED_INDEX_ROW_SIZE} bytes, not {len(row)}")
    version, producer_id, first_offset, last_offset, last_stable_offset = _ROW.unpack(row)
    if version != _VERSION:
        raise DamageError(
            f"an aborted-transaction index row has version {version}; this release reads version {_VERSION}"
        )
    if not 0 <= first_offset <= last_offset or producer_id < 0 or last_stable_offset < 0:
        raise DamageError(
            f"an aborted-transaction index row is invalid: producer {producer_id}, offsets {first_offset} to "
            f"{last_offset}, last stable offset {last_stable_offset}"
        )
    return AbortedTransaction(
        producer_id=ProducerId(producer_id),
        first_offset=Offset(first_offset),
        last_offset=Offset(last_offset),
        last_stable_offset=Offset(last_stable_offset),
    )


def decode_aborted_transactions(rows: bytes) -> tuple[AbortedTransaction, ...]:
    """Decode all rows.

    Raises:
        DamageError: a row is corrupt or truncated, or the marker offsets do not ascend.
    """
    found = tuple(
        decode_aborted_transaction(rows[start : start + ABORTED_INDEX_ROW_SIZE])
        for start in range(0, len(rows), ABORTED_INDEX_ROW_SIZE)
    )
    if any(later.last_offset <= earlier.last_offset for earlier, later in pairwise(found)):
        raise DamageError("the aborted-transaction index is not sorted by marker offset")
    return found


def find_aborted_in_range(
    read_row: ReadRow, *, row_count: int, start_offset: Offset, end_offset: Offset
) -> AbortedInRange:
    """Find the aborted transactions in one segment's index that overlap `[start_offset, end_offset)`.

    A marker may be far after its transaction's records, so the caller must continue with later segments until the
    result is complete. This matches Kafka's `TransactionIndex.collectAbortedTxns`.

    Raises:
        DamageError: a row is corrupt.
    """
    skipped = count_rows(
        read_row,
        row_count=row_count,
        belongs=lambda row: decode_aborted_transaction(row).last_offset < start_offset,
    )
    found = []
    for row in range(skipped, row_count):
        aborted = decode_aborted_transaction(read_row(row))
        if aborted.first_offset < end_offset:
            found.append(aborted)
        if aborted.last_stable_offset >= end_offset:
            return AbortedInRange(tuple(found), is_complete=True)
    return AbortedInRange(tuple(found), is_complete=False)
