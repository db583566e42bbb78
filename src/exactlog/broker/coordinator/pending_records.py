"""Buffers and encodes a coordinator's decided records until they are appended as one batch."""

from collections.abc import Iterable, Sequence
from typing import Protocol

from msgspec import Struct

from exactlog.core.model.decisions import CoordinatorRecord
from exactlog.core.model.ids import TimestampMs
from exactlog.core.record.record_encoding import Headers


class DecidedRecord(Struct, frozen=True, gc=False):
    """An encoded record together with the coordinator record that it came from."""

    value: bytes | None
    key: bytes
    timestamp_ms: TimestampMs
    decided: CoordinatorRecord
    headers: Headers = ()


class RecordBuffer(Protocol):
    """The records decided since the last batch."""

    @property
    def count(self) -> int:
        """The number of records added, including any that were superseded."""

    def add(self, records: Sequence[CoordinatorRecord], *, now_ms: TimestampMs) -> None:
        """Add all records of a decision, or none if it raises.

        Raises:
            EncodeError: a record cannot be encoded.
        """

    def take(self) -> list[DecidedRecord]:
        """Return the records of the next batch, and empty the buffer."""

    def clear(self) -> None:
        """Discard the buffered records."""


class KeepAllBuffer:
    """Keeps every record, each with the time of its decision."""

    def __init__(self) -> None:
        self._records: list[DecidedRecord] = []

    @property
    def count(self) -> int:
        return len(self._records)

    def add(self, records: Sequence[CoordinatorRecord], *, now_ms: TimestampMs) -> None:
        self._records += encode_records(records, now_ms=now_ms)

    def take(self) -> list[DecidedRecord]:
        records = self._records
        self.clear()
        return records

    def clear(self) -> None:
        self._records = []


class KeepLatestBuffer:
    """Keeps only the latest record of each key. All records get the time of the last decision.

    Records are not encoded until `take`, and by then markers that depend on them may have been appended. Use this
    buffer only for a machine whose records can always be encoded.
    """

    def __init__(self) -> None:
        self.count = 0
        self._newest: dict[bytes, CoordinatorRecord] = {}
        self._now_ms = TimestampMs(0)

    def add(self, records: Sequence[CoordinatorRecord], *, now_ms: TimestampMs) -> None:
        for record in records:
            self._newest[record.encode_key()] = record
        self.count += len(records)
        self._now_ms = now_ms

    def take(self) -> list[DecidedRecord]:
        """Return the latest records, in the order in which their keys were first added, and empty the buffer."""
        newest, now_ms = self._newest, self._now_ms
        self.clear()
        return [DecidedRecord(record.encode_value(), key, now_ms, record) for key, record in newest.items()]

    def clear(self) -> None:
        self._newest, self.count = {}, 0


def encode_records(records: Iterable[CoordinatorRecord], *, now_ms: TimestampMs) -> list[DecidedRecord]:
    """Encode coordinator records.

    Raises:
        EncodeError: a record cannot be encoded.
    """
    return [DecidedRecord(record.encode_value(), record.encode_key(), now_ms, record) for record in records]
