"""The rule of an erasure by key: which records it selects, and what remains of their batches.

The broker applies it to segments, and the client to archives. Selected records leave gaps in the offsets. A batch keeps
its header even if it loses all records, because the header holds its producer's sequence and its transaction.
"""

from collections.abc import Callable, Iterator
from typing import Final

from exactlog.core.group.retry_format import SOURCE_HEADER
from exactlog.core.group.share.dead_letter_format import TOPIC_HEADER
from exactlog.core.protocol.messages.delete_records import KeyErasure, KeyMatch
from exactlog.core.record.batch_format import BatchHeader
from exactlog.core.record.batch_rewriting import KeptRecords, empty_batch, keep_records
from exactlog.core.record.key_scan import RECORDS_PER_STEP
from exactlog.core.record.record_format import open_records
from exactlog.core.record.record_scan import RecordCursor

_COPY_HEADERS: Final = (SOURCE_HEADER.encode(), TOPIC_HEADER.encode())


class KeyFilter:
    """Applies one `KeyErasure` to the batches of a partition. Its methods raise `DecodeError`.

    Attributes:
        has_originals, reached_offset: see `ErasureStatus`.
        removed: the number of records that `remove` has left out.
    """

    def __init__(self, erasure: KeyErasure, *, pause: Callable[[], None] = lambda: None) -> None:
        self.has_originals = False
        self.reached_offset = 0
        self.removed = 0
        self._keys = frozenset(erasure.keys)
        self._sources = frozenset(erasure.sources)
        self._offsets = range(erasure.start_offset, erasure.end_offset)
        self._pause = pause
        self._found: dict[tuple[bytes, str], tuple[int, int]] = {}

    @property
    def matches(self) -> tuple[KeyMatch, ...]:
        """The result of `search`."""
        found = self._found.items()
        return tuple(KeyMatch(key=key, source=source, count=n, end_offset=end) for (key, source), (n, end) in found)

    def covers(self, header: BatchHeader) -> bool:
        """Return whether a batch has data records and overlaps the range."""
        overlaps = header.base_offset < self._offsets.stop and self._offsets.start < header.next_offset
        return overlaps and header.record_count > 0 and not header.is_control

    def search(self, header: BatchHeader, batch: bytes, *, log_start: int) -> None:
        """Count the keys' records from `log_start` on. A search for copies notes those of every source."""
        cursor, self.reached_offset = open_records(batch, header), header.next_offset
        if self._sources and not any(name in cursor.content for name in _COPY_HEADERS):
            self.has_originals = True
            return
        for key in self._walk(cursor):
            is_wanted = key in self._keys and header.base_offset + cursor.offset_delta in self._offsets
            source = _source_of(cursor) if self._sources and (is_wanted or not self.has_originals) else ""
            if source is None:
                self.has_originals = True
            elif is_wanted and key is not None:
                count, end = self._found.get((key, source), (0, 0))
                offset = header.base_offset + cursor.offset_delta
                self._found[key, source] = (count + 1, offset + 1) if offset >= log_start else (count, end)

    def selects_any(self, header: BatchHeader, batch: bytes) -> bool:
        """Return whether `remove` would change a batch."""
        cursor = open_records(batch, header)
        return any(key in self._keys and self._selects(header, cursor) for key in self._walk(cursor))

    def remove(self, header: BatchHeader, batch: bytes) -> bytes:
        """Return a batch without the selected records, or the same object if it has none."""
        cursor, self.reached_offset = open_records(batch, header), header.next_offset
        runs, run_start, deltas = [], 0, []
        for key in self._walk(cursor):
            if key in self._keys and self._selects(header, cursor):
                runs.append(cursor.content[run_start : cursor.start])
                run_start = cursor.position
            else:
                deltas.append(cursor.timestamp_delta)
        self.removed += len(runs)
        if not runs:
            return batch
        if not deltas:
            return empty_batch(header)
        kept = KeptRecords(b"".join([*runs, cursor.content[run_start:]]), len(deltas), max(deltas))
        return keep_records(header, kept, delete_horizon_ms=None)

    def _selects(self, header: BatchHeader, cursor: RecordCursor) -> bool:
        is_in_range = header.base_offset + cursor.offset_delta in self._offsets
        return is_in_range and (not self._sources or _source_of(cursor) in self._sources)

    def _walk(self, cursor: RecordCursor) -> Iterator[bytes | None]:
        """Advance the cursor to each record in turn, and yield its key."""
        advance, key = cursor.advance, cursor.key
        for first in range(0, cursor.count, RECORDS_PER_STEP):
            self._pause()
            for _ in range(min(RECORDS_PER_STEP, cursor.count - first)):
                advance()
                yield key()
        advance()  # It raises if bytes follow the last record.


def _source_of(cursor: RecordCursor) -> str | None:
    """Return the topic of a retry's or a letter's original. That can be a copy too, so the last header counts."""
    for name, value in reversed(cursor.headers()):
        if name == TOPIC_HEADER:
            return (value or b"").decode(errors="replace")
        if name == SOURCE_HEADER:
            return (value or b"").decode(errors="replace").partition(":")[2].partition(":")[0]
    return None
