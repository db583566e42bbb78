"""Counts a partition's records by transaction outcome, in the workers.

Below the last stable offset, all transactions have ended. The committed records are those that read_committed returns
and the others were aborted, so several tasks can count parts of that range. From the last stable offset on, one task
scans the batches in order, and each marker gives the outcome of its producer's earlier records.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing
from typing import TYPE_CHECKING, Final

from msgspec import Struct
from msgspec.structs import replace

from exactlog.core.model.isolation_level import IsolationLevel
from exactlog.pipeline.errors import preserve_hints
from exactlog.pipeline.read.batch_records import is_commit, visible_records
from exactlog.pipeline.read.read_options import ReadOptions
from exactlog.pipeline.read.source import Slice, VisibleBatch
from exactlog.pipeline.read.source_factory import open_source

if TYPE_CHECKING:
    import pyarrow as pa

COUNTS: Final = ("committed", "waiting", "aborted", "open", "markers")
COUNTS_DDL: Final = "topic string, partition int, " + ", ".join(f"{name} bigint" for name in COUNTS)

_WITHOUT_RECORDS: Final = ("offset",)


class CountedSlice(Struct, frozen=True):
    """A slice that one task counts. `is_decided` means that it is below the last stable offset."""

    piece: Slice
    is_decided: bool


def count_slices(
    indexes: "Iterable[pa.RecordBatch]", *, counted: Sequence[CountedSlice], options: ReadOptions
) -> "Iterator[pa.RecordBatch]":
    """Count the slices with the given indexes and yield `COUNTS_DDL` rows. This is a `mapInArrow` function."""
    import pyarrow as pa  # noqa: PLC0415  optional dependency

    for index in (number.as_py() for batch in indexes for number in batch.column(0)):
        found = counted[index]
        with preserve_hints():
            counts = count_decided(found.piece, options) if found.is_decided else count_undecided(found.piece, options)
        row = {"topic": found.piece.topic, "partition": found.piece.partition} | {name: counts[name] for name in COUNTS}
        types = [("topic", pa.string()), ("partition", pa.int32()), *((name, pa.int64()) for name in COUNTS)]
        yield pa.RecordBatch.from_pylist([row], schema=pa.schema(types))


def count_decided(piece: Slice, options: ReadOptions) -> Counter[str]:
    """Count the records of a slice below the last stable offset."""
    committed = _count(piece, _seen(options, IsolationLevel.READ_COMMITTED))
    everything = _seen(options, IsolationLevel.READ_UNCOMMITTED, include_control=True)
    if options.path is None:  # Each count over a broker fetches the whole slice, so count both kinds in one pass.
        with closing(open_source(everything)) as source:
            sizes = Counter({True: 0, False: 0})
            for batch in source.batches(piece):
                sizes[batch.header.is_control] += _records_in(batch)
        markers, records = sizes[True], sizes[False]
    else:
        records = _count(piece, _seen(options, IsolationLevel.READ_UNCOMMITTED))
        markers = _count(piece, everything) - records
    return Counter(committed=committed, aborted=records - committed, markers=markers)


def count_undecided(piece: Slice, options: ReadOptions) -> Counter[str]:
    """Count the records from the last stable offset on. Committed ones wait behind an open transaction."""
    seen = _seen(options, IsolationLevel.READ_UNCOMMITTED, include_control=True)
    counts: Counter[str] = Counter()
    pending: Counter[int] = Counter()
    with closing(open_source(seen)) as source:
        for batch in source.batches(piece):
            header = batch.header
            if header.is_control:
                counts["markers"] += header.record_count
                if (commits := is_commit(batch)) is not None:
                    counts["waiting" if commits else "aborted"] += pending.pop(header.producer_id, 0)
            elif header.is_transactional:
                pending[header.producer_id] += _records_in(batch)
            else:
                counts["waiting"] += _records_in(batch)
    counts["open"] = pending.total()
    counts["committed"] = counts["waiting"]
    return counts


def _seen(options: ReadOptions, isolation: IsolationLevel, *, include_control: bool = False) -> ReadOptions:
    return replace(options, isolation=isolation, include_control=include_control)


def _count(piece: Slice, options: ReadOptions) -> int:
    with closing(open_source(options, _WITHOUT_RECORDS)) as source:
        return source.count_rows(piece)


def _records_in(batch: VisibleBatch) -> int:
    """Count a batch's visible records. Only a batch that the slice cuts is decoded."""
    header = batch.header
    if batch.start_offset <= header.base_offset and header.last_offset < batch.end_offset:
        return header.record_count
    return sum(1 for _ in visible_records(batch))
