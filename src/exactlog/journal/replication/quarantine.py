"""Journals whose replication stands still because of one record, while all others go on."""

from collections.abc import Iterable

from msgspec import Struct

from exactlog.core.model.ids import TopicPartition


class SkippedRecord(Struct, frozen=True):
    """A record that an operator has decided to pass over."""

    place: TopicPartition
    offset: int


class QuarantinedRecord(Struct, frozen=True):
    """A record that cannot be replicated. Later actions of its journal wait behind it.

    Attributes:
        place: the partition.
        offset: of the record.
        key_id: the journal; None: not even its id can be read.
        reason: what is wrong.
    """

    place: TopicPartition
    offset: int
    key_id: str | None
    reason: str


class Quarantine:
    """What is parked in one partition, and what may be passed over."""

    def __init__(self, place: TopicPartition) -> None:
        self._place = place
        self._records: dict[str | int, QuarantinedRecord] = {}
        self._skipped: set[int] = set()

    @property
    def records(self) -> tuple[QuarantinedRecord, ...]:
        """In the order of their offsets."""
        return tuple(sorted(self._records.values(), key=lambda record: record.offset))

    parked = records

    @property
    def first_offset(self) -> int | None:
        """Of what is parked; the pointer must not pass it. None: nothing is."""
        return min((record.offset for record in self._records.values()), default=None)

    def skip(self, offset: int) -> None:
        """Pass over the record at this offset from now on."""
        self._skipped.add(offset)
        self._records = {key: record for key, record in self._records.items() if record.offset != offset}

    def is_skipped(self, offset: int) -> bool:
        """Whether an operator has said so."""
        return offset in self._skipped

    def is_blocked(self, key_id: str, offset: int) -> bool:
        """Whether an action of a journal waits behind one that is parked."""
        record = self._records.get(key_id)
        return record is not None and record.offset <= offset

    def add(self, key_id: str | None, offset: int, reason: str) -> QuarantinedRecord:
        """Park a record, and return the one that its journal waits behind: the first in the log.

        That need not be the first to be found, for a whole poll is decoded before any of it is carried out.
        """
        key: str | int = offset if key_id is None else key_id
        if key not in self._records or offset < self._records[key].offset:
            self._records[key] = QuarantinedRecord(self._place, offset, key_id, reason)
        return self._records[key]

    def restore(self, records: Iterable[QuarantinedRecord] = ()) -> None:
        """Nothing is parked but these records: where a partition is read again, the rest is found again."""
        self._records = {record.offset if record.key_id is None else record.key_id: record for record in records}


ParkedRecord = QuarantinedRecord
