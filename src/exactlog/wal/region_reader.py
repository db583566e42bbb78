"""Reads a region's unmarked entries from its data topic."""

import itertools
from collections.abc import AsyncGenerator, Collection, Mapping
from contextlib import aclosing
from typing import Generic, TypeVar

from exactlog.core.model.errors import OffsetOutOfRangeError
from exactlog.core.wal.bounds import SequenceRange
from exactlog.core.wal.errors import UnreadableRecordError
from exactlog.core.wal.log_records import LiveEntries, LogEntry, missing_entry_error, read_log_record
from exactlog.core.wal.region_meta import RegionMeta
from exactlog.core.wal.region_topics import RegionTopics
from exactlog.wal.entries import OnProgress, ScanProgress, WalEntry
from exactlog.wal.ports import PayloadCodec, WalBackend
from exactlog.wal.readable_records import readable_records, reject_unless_skipped
from exactlog.wal.region_opening import trimmed

Payload = TypeVar("Payload")


class RegionReader(Generic[Payload]):
    """Runs the reads of one region, and tracks their positions so that a clean-up does not overtake them.

    Attributes:
        reader_offsets: the position of each open read.
    """

    def __init__(
        self, backend: WalBackend, topics: RegionTopics, meta: RegionMeta, codec: PayloadCodec[Payload]
    ) -> None:
        self.reader_offsets: dict[int, int] = {}
        self._backend = backend
        self._topics = topics
        self._meta = meta
        self._codec = codec
        self._tickets = itertools.count()

    async def read(self, table: int, sequences: SequenceRange) -> AsyncGenerator[WalEntry[Payload], None]:
        """Yield a table's unmarked entries in this sequence range, in order."""
        meta = self._meta.table(table)
        start = meta.seq_offset_mapping.offset_from(max(sequences.first, meta.latest_mark_deleted))
        if start is None:
            return
        end, last = meta.current_high_watermark, min(sequences.last, meta.last_sequence)
        live = LiveEntries(self._mark_of, first=sequences.first)
        async with aclosing(self._live_entries(start, end, due={table: last}, live=live)) as entries:
            async for entry in entries:
                if entry.sequence > last:
                    return
                if entry.sequence >= sequences.first:
                    yield self._decoded(entry)
                if entry.sequence == last:
                    return

    async def scan(
        self, tables: Collection[int] | None, *, every: int, on_progress: OnProgress | None
    ) -> AsyncGenerator[WalEntry[Payload], None]:
        """Yield the unmarked entries of some or all tables in write order, up to the end of the log at the start."""
        known = self._meta.tables
        due = {table: known[table].last_sequence for table in (known if tables is None else tables) if table in known}
        start, end = self._meta.safe_delete_offset, self._meta.high_watermark
        live = LiveEntries(self._mark_of)
        count = 0

        def report_progress(offset: int) -> None:
            if on_progress is not None:
                on_progress(ScanProgress(offset, end, count, live.duplicate_count, live.last_duplicate_offset))

        async with aclosing(self._live_entries(start, end, due=due, live=live)) as entries:
            async for entry in entries:
                yield self._decoded(entry)
                count += 1
                if count % every == 0:
                    report_progress(entry.offset + 1)
        report_progress(end)

    async def scan_batches(
        self, tables: Collection[int] | None, *, batch_size: int, on_progress: OnProgress | None
    ) -> AsyncGenerator[list[WalEntry[Payload]], None]:
        """Yield the entries of `scan` in lists of at most `batch_size`."""
        batch: list[WalEntry[Payload]] = []
        async with aclosing(self.scan(tables, every=batch_size, on_progress=on_progress)) as entries:
            async for entry in entries:
                batch.append(entry)
                if len(batch) == batch_size:
                    yield batch
                    batch = []
        if batch:
            yield batch

    # ---------------------------------------------------------------------------------------------------------

    async def _live_entries(
        self, start: int, end: int, *, due: Mapping[int, int], live: LiveEntries
    ) -> AsyncGenerator[LogEntry, None]:
        """Yield the entries that `live` accepts. `due` maps each wanted table to the last sequence it must reach."""
        ticket = next(self._tickets)
        self.reader_offsets[ticket] = start
        try:
            reject = reject_unless_skipped(self._topics.region, self._meta.skipped_offsets)
            found = readable_records(self._backend, self._topics.data, start, end, on_damage=reject)
            async with aclosing(found) as records:
                async for record in records:
                    self.reader_offsets[ticket] = record.offset
                    if record.offset in self._meta.skipped_offsets:
                        continue
                    entry = read_log_record(
                        self._topics.region, offset=record.offset, key=record.key, value=record.value
                    )
                    if entry.table in due:
                        self._check_is_complete(live, entry.table, entry.sequence - 1, before=entry.offset)
                        if live.sees(entry.table, entry.sequence, entry.offset):
                            yield entry
            for table, last in due.items():
                self._check_is_complete(live, table, last, before=end)
        except OffsetOutOfRangeError as error:
            raise trimmed(self._topics.region, error) from error
        finally:
            del self.reader_offsets[ticket]

    def _check_is_complete(self, live: LiveEntries, table: int, last: int, *, before: int) -> None:
        """Raise if the metadata has an entry up to `last` below offset `before` that the read did not find.

        The check is off while any offset is skipped, because the missing entry may be in a skipped record.
        """
        expected = live.expected(table)
        if expected <= last and not self._meta.skipped_offsets and table in self._meta.tables:
            offset = self._meta.table(table).seq_offset_mapping.offset_from(expected)
            if offset is not None and offset < before:
                raise missing_entry_error(self._topics.region, table=table, sequence=expected, offset=offset)

    def _mark_of(self, table: int) -> int:
        known = self._meta.tables.get(table)
        return 1 if known is None else known.latest_mark_deleted

    def _decoded(self, entry: LogEntry) -> WalEntry[Payload]:
        try:
            payload = self._codec.decode(entry.payload)
        except Exception as error:
            raise UnreadableRecordError(
                f"region {self._topics.region}, table {entry.table}: the payload of entry {entry.sequence} at offset "
                f"{entry.offset} cannot be decoded: {error}",
                region=self._topics.region,
                table=entry.table,
                sequence=entry.sequence,
                offset=entry.offset,
                hint=f"check the codec, or skip the entry with skip_offsets=[{entry.offset}]",
            ) from error
        return WalEntry(entry.table, entry.sequence, payload, entry.offset)


def check_batch_size(batch_size: int) -> int:
    """Return the size, or raise `ValueError` if it is below 1."""
    if batch_size < 1:
        raise ValueError(f"batch_size must be at least 1, not {batch_size}")
    return batch_size
