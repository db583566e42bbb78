"""Reconstructs one partition's log, and the transactions in it, from the full reads in a history."""

from collections.abc import Callable, Iterable, Sequence
from enum import Enum

import msgspec

from exactlog.testing.history import Operation
from exactlog.testing.history_format import COMMIT, NOT_SAID, Batch, LogRead, Place, ReadLog


class State(Enum):
    """The transactional state of a record in a log."""

    PLAIN = "outside of transactions"
    COMMITTED = "committed"
    ABORTED = "aborted"
    OPEN = "open"

    @property
    def is_visible(self) -> bool:
        """True if a read_committed consumer sees the record."""
        return self in {State.PLAIN, State.COMMITTED}


class TransactionRange(msgspec.Struct):
    """One transaction's offset range in one log, from its first record to its marker.

    Attributes:
        producer_epoch: the epoch of its last batch.
        marker: the marker that ends it, or None while it is open.
        transactions: the transactions known to own its records. There are several if a marker is missing.
    """

    producer_id: int
    producer_epoch: int
    first_offset: int
    marker: Batch | None
    transactions: list[str]

    @property
    def state(self) -> State:
        if self.marker is None:
            return State.OPEN
        return State.COMMITTED if self.marker.marker == COMMIT else State.ABORTED


class StoredRecord(msgspec.Struct):
    """A record found in a log."""

    offset: int
    value: str | None
    batch: Batch
    txn_range: TransactionRange | None

    @property
    def state(self) -> State:
        return State.PLAIN if self.txn_range is None else self.txn_range.state


class LoneMarker(msgspec.Struct, frozen=True):
    """A marker whose producer has no open transaction in the log. `before` is that producer's previous marker."""

    marker: Batch
    before: Batch | None
    before_epoch: int
    """The epoch of the records that `before` ended."""


class LogView(msgspec.Struct):
    """A log as of its last full read, with any deleted prefix restored from earlier reads.

    Attributes:
        start: the first known offset.
        end: the high watermark of the last read.
        began: the line of the last read's request.
        ended: the line of the last read's outcome.
        last: the outcome of the last read.
        is_final: whether every transaction had time to complete before the last read.
        stored: all records, in offset order.
        txn_ranges: the transactions' ranges, ordered by first offset.
        lone_markers: markers that end no records.
        stable_at: the correct last stable offset for each high watermark on a batch boundary.
    """

    topic_partition: Place
    start: int
    end: int
    began: int
    ended: int
    last: LogRead
    is_final: bool
    batches: list[Batch]
    stored: list[StoredRecord] = []
    txn_ranges: list[TransactionRange] = []
    lone_markers: list[LoneMarker] = []
    stable_at: dict[int, int] = {}


def view_log(
    topic_partition: Place, reads: Sequence[Operation], transaction_of: Callable[[Batch], str | None]
) -> LogView:
    """Merge the full reads of one log. `reads` must be non-empty and in request order.

    `transaction_of` returns the name of a batch's transaction, if it is known.
    """
    *earlier, latest = [_outcome(read) for read in reads]
    batches = list(latest.batches)
    start = latest.log_start_offset
    for read in reversed(earlier):
        removed = [batch for batch in read.batches if batch.last_offset < start]
        if read.log_start_offset < start <= read.high_watermark:
            batches[:0] = removed
            start = read.log_start_offset
    request = reads[-1].request
    view = LogView(
        topic_partition=topic_partition,
        start=start,
        end=latest.high_watermark,
        began=reads[-1].began,
        ended=reads[-1].ended,
        last=latest,
        is_final=isinstance(request, ReadLog) and request.is_final,
        batches=batches,
    )
    _follow(view, transaction_of)
    return view


def _outcome(read: Operation) -> LogRead:
    assert isinstance(read.outcome, LogRead)
    return read.outcome


def _follow(view: LogView, transaction_of: Callable[[Batch], str | None]) -> None:
    opened: dict[int, TransactionRange] = {}
    markers: dict[int, tuple[Batch, int]] = {}  # per producer: its last marker, and the epoch that it ended
    view.stable_at[view.start] = view.start
    for batch in view.batches:
        if batch.marker is not None:
            _end(view, batch, opened, markers)
        else:
            _add_records(view, batch, opened, transaction_of)
        view.stable_at[batch.next_offset] = min(
            (txn_range.first_offset for txn_range in opened.values()), default=batch.next_offset
        )


def _end(
    view: LogView, batch: Batch, opened: dict[int, TransactionRange], markers: dict[int, tuple[Batch, int]]
) -> None:
    txn_range = opened.pop(batch.producer_id, None)
    if txn_range is not None:
        txn_range.marker = batch
        markers[batch.producer_id] = (batch, txn_range.producer_epoch)
        return
    before, before_epoch = markers.get(batch.producer_id, (None, NOT_SAID))
    view.lone_markers.append(LoneMarker(batch, before, before_epoch))
    markers[batch.producer_id] = (batch, before_epoch)


def _add_records(
    view: LogView, batch: Batch, opened: dict[int, TransactionRange], transaction_of: Callable[[Batch], str | None]
) -> None:
    txn_range = None
    if batch.is_transactional:
        txn_range = opened.get(batch.producer_id)
        if txn_range is None:
            txn_range = TransactionRange(batch.producer_id, batch.producer_epoch, batch.base_offset, None, [])
            opened[batch.producer_id] = txn_range
            view.txn_ranges.append(txn_range)
        txn_range.producer_epoch = batch.producer_epoch
        name = transaction_of(batch)
        if name is not None and name not in txn_range.transactions:
            txn_range.transactions.append(name)
    view.stored += (
        StoredRecord(offset, value, batch, txn_range)
        for offset, value in enumerate(batch.values, start=batch.base_offset)
    )


def by_value(views: Iterable[LogView]) -> dict[str, list[tuple[LogView, StoredRecord]]]:
    """Map each value to the records that contain it."""
    found: dict[str, list[tuple[LogView, StoredRecord]]] = {}
    for view in views:
        for stored in view.stored:
            if stored.value is not None:
                found.setdefault(stored.value, []).append((view, stored))
    return found
