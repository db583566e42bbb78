"""Sizes the pieces into which a task cuts its rows, one for each writer or partition.

Each piece costs about as much time as a hundred rows. Spark's batch of 10,000 rows would give 400 partitions only 25
rows each, so a task first joins several batches.
"""

from collections.abc import Callable, Iterable, Iterator
from itertools import groupby
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    import pyarrow as pa

PIECE_BYTES: Final = 512 * 1024
JOINED_BYTES_MAX: Final = 8 * 1024 * 1024


def joined(batches: "Iterable[pa.RecordBatch]", piece_count: Callable[[], int]) -> "Iterator[pa.RecordBatch]":
    """Join consecutive batches until each piece gets `PIECE_BYTES`, or until they have `JOINED_BYTES_MAX` in all."""
    for _, of_one_schema in groupby(filter(len, batches), lambda batch: batch.schema):
        held = []
        held_bytes = 0
        for batch in of_one_schema:
            held.append(batch)
            held_bytes += batch.get_total_buffer_size()  # A slice keeps its whole buffers alive.
            if held_bytes >= min(piece_count() * PIECE_BYTES, JOINED_BYTES_MAX):
                yield from _drain(held)
                held_bytes = 0
        if held:
            yield from _drain(held)


def split(rows: "pa.RecordBatch", *, bytes_max: int) -> "Iterator[pa.RecordBatch]":
    """Yield consecutive slices of at most `bytes_max`. A larger row gets a slice of its own."""
    if len(rows) <= 1 or rows.nbytes <= bytes_max:
        yield rows
        return
    middle = len(rows) // 2
    yield from split(rows.slice(0, middle), bytes_max=bytes_max)
    yield from split(rows.slice(middle), bytes_max=bytes_max)


def _drain(held: "list[pa.RecordBatch]") -> "list[pa.RecordBatch]":
    """Join the batches, and empty the list so that their memory is freed before the result is used."""
    import pyarrow as pa  # noqa: PLC0415  optional dependency

    combined: list[pa.RecordBatch] = pa.Table.from_batches(held).combine_chunks().to_batches()
    held.clear()
    return combined
