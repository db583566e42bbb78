"""Reads a journal from its last event to its first, as a series of forward reads of the same view."""

from collections.abc import AsyncIterator
from typing import Final

from exactlog.core.journal.events import EventRow
from exactlog.core.journal.keys import JournalKey, SeqNr, SeqRange
from exactlog.journal.log.closing import closing
from exactlog.journal.read.reading import EventReader
from exactlog.journal.read.view import ViewLoader

FIRST_WINDOW: Final = 32
"""The sequence numbers of the first read. It is small, because most callers want only the last few events."""
WINDOW_ROWS_MAX: Final = 10_000
WINDOW_BYTES_MAX: Final = 16 << 20


async def read_backwards(
    views: ViewLoader, reader: EventReader, key: JournalKey, wanted: SeqRange
) -> AsyncIterator[EventRow]:
    """Yield the events of a range in descending order. Raises the errors of `EventReader.read`.

    Each window of sequence numbers is buffered and reversed. The windows grow, so that a gap of any size takes few
    reads, and one that overflows the buffer is read again at a quarter of its width.
    """
    view = await views.load(key)
    if (state := view.state) is None:
        return
    first, last, width = max(wanted.first, state.delete_to + 1), min(wanted.last, state.seq_nr), FIRST_WINDOW
    while first <= last:
        width = min(width, last - first + 1)
        window = SeqRange(SeqNr(last - width + 1), SeqNr(last))
        rows, fullness = await _buffered(reader.read_view(key, view, window))
        if fullness > 1 and width > 1:
            width = max(1, width // 4)
            continue
        for row in reversed(rows):
            yield row
        last -= width
        if fullness <= 1 / 4:
            width *= 4


async def _buffered(rows: AsyncIterator[EventRow]) -> tuple[list[EventRow], float]:
    """Return the rows and the fraction of the buffer that they fill. Stop as soon as that is above 1."""
    buffer: list[EventRow] = []
    size, fullness = 0, 0.0
    async with closing(rows):
        async for row in rows:
            buffer.append(row)
            size += 0 if row.event.payload is None else len(row.event.payload.content)
            if (fullness := max(len(buffer) / WINDOW_ROWS_MAX, size / WINDOW_BYTES_MAX)) > 1:
                break
    return buffer, fullness
