"""Tracks how far a read has got, and distinguishes a legal gap in a store's rows from a concurrent delete."""

from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Final

from exactlog.core.journal.errors import JournalDeleted
from exactlog.core.journal.events import EventRow
from exactlog.core.journal.keys import JournalKey, SeqNr, SeqRange
from exactlog.core.journal.state import JournalState
from exactlog.journal.log.closing import closing

_HELD_ROWS_MAX: Final = 2_000
_HELD_BYTES_MAX: Final = 4 << 20


class ReadProgress:
    """A read of the events `wanted` of a journal in `state`. `current_state` looks up what the state is by now.

    Attributes:
        last: the last number that was returned.
    """

    def __init__(
        self,
        key: JournalKey,
        state: JournalState,
        wanted: SeqRange,
        current_state: Callable[[], Awaitable[JournalState | None]],
    ) -> None:
        self.last: int = wanted.first - 1
        self._key = key
        self._state = state
        self._wanted = wanted
        self._current_state = current_state

    def lacks(self, newest: int) -> bool:
        """Return whether a source's last event is still to be returned. Unlike other numbers, it cannot be a gap."""
        return self.last < newest <= self._wanted.last

    @property
    def lacks_newest(self) -> bool:
        """Whether the journal's last event is still to be returned."""
        return self.lacks(self._state.seq_nr)

    @property
    def remaining(self) -> SeqRange:
        return SeqRange(SeqNr(self.last + 1), self._wanted.last)

    def check_remains(self, now: JournalState | None) -> None:
        """Raise `JournalDeleted` unless a later state of the journal still has the remaining events."""
        is_continued = now is not None and now.record_id == self._state.record_id and now.seq_nr >= self._state.seq_nr
        if now is None or not is_continued or now.delete_to > self.last:
            raise JournalDeleted(
                f"journal {self._key}: events were deleted while they were being read", hint="read the journal again"
            )

    async def stored_rows(self, rows: AsyncIterator[EventRow], *, stored_to: int) -> AsyncIterator[EventRow]:
        """Yield the rows of a store that had the events up to `stored_to`. Raises `JournalDeleted`.

        The rows after a gap are held back until a later state shows that no delete has caused it. One such check
        covers many rows, because a journal may have a gap after each event.
        """
        async with closing(rows):
            async for row in rows:
                if row.seq_nr == self.last + 1:
                    self.last += 1
                    yield row
                    continue
                held = await _with_following(row, rows)
                self.check_remains(await self._current_state())
                for each in held:
                    self.last = each.seq_nr
                    yield each
        if self.last < min(stored_to, self._wanted.last):
            self.check_remains(await self._current_state())


async def _with_following(first: EventRow, rows: AsyncIterator[EventRow]) -> list[EventRow]:
    held, held_bytes = [first], 0
    async for row in rows:
        held.append(row)
        held_bytes += 0 if row.event.payload is None else len(row.event.payload.content)
        if len(held) >= _HELD_ROWS_MAX or held_bytes >= _HELD_BYTES_MAX:
            break
    return held
