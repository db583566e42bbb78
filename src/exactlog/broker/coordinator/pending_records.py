"""What a coordinator has decided, on its way into batches of its log."""

from collections.abc import Iterable, Iterator, Sequence
from typing import Final, Protocol

from exactlog.core.model.decisions import CoordinatorRecord
from exactlog.core.model.ids import TimestampMs
from exactlog.core.record.batch_builder import NewRecord

_BATCH_RECORDS: Final = 5_000  # about half a megabyte: no batch of a rewrite is too large for a reader


class DecidedRecord(NewRecord, frozen=True, kw_only=True):
    """A record, and what was decided that it says."""

    decided: CoordinatorRecord


class RecordBuffer(Protocol):
    """What was decided since the last batch, and is to be the next one."""

    @property
    def count(self) -> int:
        """How many records were decided."""

    def add(self, records: Sequence[CoordinatorRecord], *, now_ms: TimestampMs) -> None:
        """The records of a decision come behind the others, all of them or none.

        Raises:
            EncodeError: one of them cannot be written down.
        """

    def take(self) -> list[DecidedRecord]:
        """What the batch is to hold; a new one begins to form."""

    def clear(self) -> None:
        """What was decided never happened: a new one begins to form."""


class KeepAllBuffer:
    """All records go into the batch; each has the time of its decision."""

    def __init__(self) -> None:
        self._records: list[DecidedRecord] = []

    @property
    def count(self) -> int:
        """See `Forming`."""
        return len(self._records)

    def add(self, records: Sequence[CoordinatorRecord], *, now_ms: TimestampMs) -> None:
        """See `Forming`."""
        self._records += encode_records(records, now_ms=now_ms)

    def take(self) -> list[DecidedRecord]:
        """See `Forming`."""
        records = self._records
        self.clear()
        return records

    def clear(self) -> None:
        """See `Forming`."""
        self._records = []


class KeepLatestBuffer:
    """Of the records of one key only the last goes into the batch, which has the time of the last decision.

    They are written down when they are taken: for rules whose records always can be. By then markers may be on their
    way because of them.

    Attributes:
        count: see `Forming`.
    """

    def __init__(self) -> None:
        self.count = 0
        self._newest: dict[bytes, CoordinatorRecord] = {}
        self._now_ms = TimestampMs(0)

    def add(self, records: Sequence[CoordinatorRecord], *, now_ms: TimestampMs) -> None:
        """See `Forming`."""
        self._newest.update([(record.encode_key(), record) for record in records])
        self.count += len(records)
        self._now_ms = now_ms

    def take(self) -> list[DecidedRecord]:
        """See `Forming`; the keys are in the order in which they came first."""
        newest = self._newest
        self.clear()
        return encode_records(newest.values(), now_ms=self._now_ms)

    def clear(self) -> None:
        """See `Forming`."""
        self._newest, self.count = {}, 0


def encode_records(records: Iterable[CoordinatorRecord], *, now_ms: TimestampMs) -> list[DecidedRecord]:
    """What was decided, written down.

    Raises:
        EncodeError: one of them cannot be written down.
    """
    return [
        DecidedRecord(record.encode_value(), record.encode_key(), timestamp_ms=now_ms, decided=record)
        for record in records
    ]


def batches_of(records: list[DecidedRecord]) -> Iterator[list[DecidedRecord]]:
    """The records of a rewrite, in parts."""
    for at in range(0, len(records), _BATCH_RECORDS):
        yield records[at : at + _BATCH_RECORDS]
