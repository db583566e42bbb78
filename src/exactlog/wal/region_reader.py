"""Reads a region's unmarked entries from its data topic."""

import itertools
from collections.abc import AsyncGenerator, Collection, Iterator, Mapping, Sequence
from contextlib import aclosing
from typing import Generic, TypeVar, cast

from msgspec import Struct

from exactlog.core.model.errors import OffsetOutOfRangeError
from exactlog.core.record.record_format import Record
from exactlog.core.wal.bounds import SequenceRange
from exactlog.core.wal.errors import UnreadableRecordError
from exactlog.core.wal.log_records import LiveEntries, missing_entry_error, split_log_record
from exactlog.core.wal.region_meta import RegionMeta
from exactlog.core.wal.region_topics import RegionTopics
from exactlog.wal.entries import OnProgress, ScanProgress, WalEntry
from exactlog.wal.ports import BytesCodec, PayloadCodec, StoredRecord, WalBackend
from exactlog.wal.readable_records import readable_records, reject_unless_skipped
from exactlog.wal.region_opening import trimmed

Payload = TypeVar("Payload")


class _Scan(Struct):
    """The progress of one scan. `count` is the number of entries returned so far."""

    live: LiveEntries
    end: int
    on_progress: OnProgress | None
    count: int = 0

    def report(self, offset: int) -> None:
        if self.on_progress is not None:
            live = self.live
            self.on_progress(
                ScanProgress(offset, self.end, self.count, live.duplicate_count, live.last_duplicate_offset)
            )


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
        async with aclosing(self._live_entries(start, end, due={table: last}, live=live)) as parts:
            async for entries in parts:
                for entry in entries:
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
        scan = _Scan(LiveEntries(self._mark_of), self._meta.high_watermark, on_progress)
        async with aclosing(self._scanned(tables, scan)) as parts:
            async for entries in parts:
                for entry in entries:
                    yield entry
                    scan.count += 1
                    if scan.count % every == 0:
                        scan.report(entry.offset + 1)
        scan.report(scan.end)

    async def scan_batches(
        self, tables: Collection[int] | None, *, batch_size: int, on_progress: OnProgress | None
    ) -> AsyncGenerator[list[WalEntry[Payload]], None]:
        """Yield the entries of `scan` in lists of at most `batch_size`."""
        scan = _Scan(LiveEntries(self._mark_of), self._meta.high_watermark, on_progress)
        batch: list[WalEntry[Payload]] = []
        async with aclosing(self._scanned(tables, scan)) as parts:
            async for entries in parts:
                batch += itertools.islice(entries, batch_size - len(batch))
                while len(batch) == batch_size:
                    offset = batch[-1].offset
                    yield batch
                    scan.count += batch_size
                    scan.report(offset + 1)
                    batch = list(itertools.islice(entries, batch_size))
        scan.count += len(batch)
        scan.report(scan.end)
        if batch:
            yield batch

    # ---------------------------------------------------------------------------------------------------------

    async def _scanned(
        self, tables: Collection[int] | None, scan: _Scan
    ) -> AsyncGenerator[Iterator[WalEntry[Payload]], None]:
        known, is_raw = self._meta.tables, type(cast("object", self._codec)) is BytesCodec
        due = {table: known[table].last_sequence for table in (known if tables is None else tables) if table in known}
        async with aclosing(
            self._live_entries(self._meta.safe_delete_offset, scan.end, due=due, live=scan.live)
        ) as parts:
            async for entries in parts:
                yield cast("Iterator[WalEntry[Payload]]", entries) if is_raw else map(self._decoded, entries)

    async def _live_entries(
        self, start: int, end: int, *, due: Mapping[int, int], live: LiveEntries
    ) -> AsyncGenerator[Iterator[WalEntry[bytes]], None]:
        """Yield the entries that `live` accepts, as lazy iterators. Exhaust each one before requesting the next.

        `due` maps each wanted table to the last sequence that it must reach.
        """
        ticket = next(self._tickets)
        self.reader_offsets[ticket] = start
        try:
            reject = reject_unless_skipped(self._topics.region, self._meta.skipped_offsets)
            found = readable_records(self._backend, self._topics.data, start, end, on_damage=reject)
            async with aclosing(found) as lists:
                async for records in lists:
                    yield self._entries_in(records, ticket, due, live)
            for table, last in due.items():
                self._check_is_complete(live, table, last, before=end)
        except OffsetOutOfRangeError as error:
            raise trimmed(self._topics.region, error) from error
        finally:
            del self.reader_offsets[ticket]

    def _entries_in(
        self, records: Sequence[StoredRecord | Record], ticket: int, due: Mapping[int, int], live: LiveEntries
    ) -> Iterator[WalEntry[bytes]]:
        """Yield the accepted entries of some records. A replay spends most of its time in this loop."""
        region, tables, skipped = self._topics.region, self._meta.tables, self._meta.skipped_offsets
        positions, last_seen = self.reader_offsets, live.last_seen
        for record in records:
            offset = positions[ticket] = record.offset
            if offset in skipped:
                continue
            table, sequence, payload = split_log_record(region, offset, record.key, record.value)
            if table not in due:
                continue
            if sequence == last_seen.get(table, 0) + 1:  # neither a gap nor a duplicate
                last_seen[table] = sequence
                is_accepted = sequence >= tables[table].latest_mark_deleted
            else:
                self._check_is_complete(live, table, sequence - 1, before=offset)
                is_accepted = live.sees(table, sequence, offset)
            if is_accepted:
                yield WalEntry(table, sequence, payload, offset)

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

    def _decoded(self, entry: WalEntry[bytes]) -> WalEntry[Payload]:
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
