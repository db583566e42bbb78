"""Selects the event rows that belong to a journal's current incarnation and are within its head row's range."""

from collections.abc import Iterable, Iterator

from exactlog.core.journal.errors import ForkedJournalError
from exactlog.core.journal.events import EventRow
from exactlog.core.journal.keys import JournalKey, SeqNr, SeqRange
from exactlog.core.journal.rows import HeadRow


def range_within(head: HeadRow, seq_range: SeqRange) -> SeqRange | None:
    """Return the part of a range that is neither deleted nor past the last event, or None if it is empty."""
    first = max(seq_range.first, head.state.delete_to + 1)
    last = min(seq_range.last, head.seq_nr)
    return SeqRange(SeqNr(first), SeqNr(last)) if first <= last else None


class CountedRows:
    """Filters consecutive pages of rows, which must be in ascending order of sequence number."""

    def __init__(self, key: JournalKey, head: HeadRow) -> None:
        self._key = key
        self._record_id = head.record_id
        self._last: EventRow | None = None

    def of(self, rows: Iterable[EventRow]) -> Iterator[EventRow]:
        """Yield the rows of the current incarnation. Raises `ForkedJournalError` if two have the same number."""
        for row in rows:
            if self._record_id is not None and row.record_id != self._record_id:
                continue
            if self._last is not None and self._last.seq_nr == row.seq_nr:
                raise ForkedJournalError(
                    f"journal {self._key}: the store has event {row.seq_nr} twice, from (partition, offset) "
                    f"{tuple(self._last.place)} and {tuple(row.place)}",
                    hint="two writers used the same number; delete the events up to it, or purge the journal",
                )
            self._last = row
            yield row
