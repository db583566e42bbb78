"""Validates writes and assigns their sequences. Each write in a group is accepted or rejected as a whole."""

from collections.abc import Sequence

from msgspec import Struct

from exactlog.core.wal.errors import EmptyBatchError, EntryTooLargeError, SequenceConflictError, WalError
from exactlog.core.wal.limits import ENTRY_BYTES_MAX
from exactlog.core.wal.log_entry_format import encode_entries
from exactlog.core.wal.region_meta import RegionMeta


class WriteBatch(Struct, frozen=True):
    """Entries that are written atomically.

    Attributes:
        tables: each table's payloads, in order.
        expected_last: the required last sequence in a single-table write, or None for no check.
    """

    tables: tuple[tuple[int, tuple[bytes, ...]], ...]
    expected_last: int | None = None

    @property
    def size_bytes(self) -> int:
        """The total size of the payloads."""
        return sum(sum(map(len, payloads)) for _, payloads in self.tables)


class AssignedRun(Struct, frozen=True, gc=False):
    """`count` entries of one table, with sequences from `first` on."""

    table: int
    first: int
    count: int


class AssignedGroup(Struct, frozen=True):
    """A group of writes that is ready to append.

    Attributes:
        results: for each write, its tables' last sequences or the error that rejects it.
        runs: the tables and sequences of the records, in order.
        records: the encoded key and value of each record.
    """

    results: tuple[dict[int, int] | WalError, ...]
    runs: tuple[AssignedRun, ...]
    records: tuple[tuple[bytes, bytes], ...]


def check_batch(region: int, batch: WriteBatch) -> None:
    """Run the checks that do not depend on the region's state.

    Raises:
        EmptyBatchError: the batch or one of its tables has no entries.
        EntryTooLargeError: a payload exceeds the limit.
    """
    if not batch.tables:
        raise EmptyBatchError(f"region {region}: a write needs at least one entry", region=region)
    for table, payloads in batch.tables:
        if not payloads:
            raise EmptyBatchError(
                f"region {region}, table {table}: a write needs at least one entry", region=region, table=table
            )
        largest = max(map(len, payloads))
        if largest > ENTRY_BYTES_MAX:
            raise EntryTooLargeError(
                f"region {region}, table {table}: an entry has {largest} bytes; the limit is {ENTRY_BYTES_MAX}",
                region=region,
                table=table,
                hint="write it as several entries",
            )


def assign_sequences(meta: RegionMeta, group: Sequence[WriteBatch]) -> AssignedGroup:
    """Assign the next sequences to a group of writes, without changing the region's metadata."""
    results: list[dict[int, int] | WalError] = []
    runs: list[AssignedRun] = []
    records: list[tuple[bytes, bytes]] = []
    next_of: dict[int, int] = {}
    for batch in group:
        rejection = _rejection(meta, batch, next_of)
        if rejection is not None:
            results.append(rejection)
            continue
        last: dict[int, int] = {}
        for table, payloads in batch.tables:
            first = _next_of(meta, next_of, table)
            runs.append(AssignedRun(table, first, len(payloads)))
            records += encode_entries(meta.region, table, first, payloads)
            next_of[table] = first + len(payloads)
            last[table] = next_of[table] - 1
        results.append(last)
    return AssignedGroup(tuple(results), tuple(runs), tuple(records))


def replay_stored(meta: RegionMeta, runs: Sequence[AssignedRun], offsets: Sequence[int]) -> None:
    """Record a stored group in the region's metadata. `offsets` has the offset of each record, in ascending order."""
    start = 0
    for run in runs:
        end = start + run.count
        if offsets[end - 1] - offsets[start] == run.count - 1:
            meta.replay(run.table, run.first, offsets[start], run.count)
        else:  # another producer wrote between the batches of the transaction
            for sequence, offset in enumerate(offsets[start:end], run.first):
                meta.replay(run.table, sequence, offset)
        start = end
    assert start == len(offsets), "each record has one offset"


def _next_of(meta: RegionMeta, next_of: dict[int, int], table: int) -> int:
    known = meta.tables.get(table)
    return next_of.get(table, 1 if known is None else known.next_seq_num)


def _rejection(meta: RegionMeta, batch: WriteBatch, next_of: dict[int, int]) -> WalError | None:
    for table, _ in batch.tables:
        known = meta.tables.get(table)
        if known is not None and known.is_dropped:
            return known.dropped_error(region=meta.region)
        last = _next_of(meta, next_of, table) - 1
        if batch.expected_last is not None and batch.expected_last != last:
            return SequenceConflictError(
                f"region {meta.region}, table {table}: the last sequence is {last}, not {batch.expected_last}",
                region=meta.region,
                table=table,
                sequence=last,
                hint="another write came first, or this one already succeeded; read the table to find out",
            )
    return None
