"""Converts log batches to Arrow record batches with only the requested columns.

Values from a batch header are repeated for its records. Records are decoded only if a requested column needs them.
Small log batches are combined, because each transfer to Spark has a fixed cost, and large ones are split.
"""

from collections.abc import Callable, Iterator, Sequence
from typing import TYPE_CHECKING, Final

from exactlog.core.model.errors import InvariantError
from exactlog.pipeline.read.header_columns import header_column, row_sequences
from exactlog.pipeline.read.record_columns import DecodedRecords, GatheredBatch, decode_gathered, locate_by_headers
from exactlog.pipeline.read.source import Slice, Source, VisibleBatch
from exactlog.pipeline.schema import COLUMNS

if TYPE_CHECKING:
    import pyarrow as pa

ROWS_MAX: Final = 10_000
"""The maximum number of rows in an Arrow record batch."""
GATHERED_BYTES_MAX: Final = 8 * 1024 * 1024
"""The amount of record data at which the buffer is emitted. This bounds a worker's memory."""

_IN_RECORDS: Final = frozenset(column.name for column in COLUMNS if column.is_in_records)


def read_rows(
    source: Source,
    pieces: Sequence[Slice],
    schema: "pa.Schema",
    *,
    on_batch: Callable[[Slice, VisibleBatch], None] | None = None,
) -> "Iterator[pa.RecordBatch]":
    """Yield the rows of the slices in order, as non-empty Arrow record batches.

    Args:
        pieces: the slices to read. They need `first_row` if the schema has `row_seq`.
        schema: the output schema, from `schema.arrow_schema`.
        on_batch: called with each log batch before its rows are yielded.

    Raises:
        ExactlogError: the source fails or a batch is malformed. The message names the partition and offset.
    """
    rows = ArrowRows(schema)
    for piece in pieces:
        for batch in source.batches(piece):
            if on_batch is not None:
                on_batch(piece, batch)
            rows.add(piece, batch)
            if rows.is_full:
                yield from rows.take()
    yield from rows.take()


class ArrowRows:
    """Buffers log batches until there are enough for an Arrow record batch with the given schema."""

    def __init__(self, schema: "pa.Schema") -> None:
        self._schema = schema
        self._needs_records = not _IN_RECORDS.isdisjoint(schema.names)
        self._gathered: list[GatheredBatch] = []
        self._row_count = 0
        self._byte_count = 0
        self._row_piece: Slice | None = None  # The slice to which `_next_row` belongs.
        self._next_row = 0

    @property
    def is_full(self) -> bool:
        return self._row_count >= ROWS_MAX or self._byte_count >= GATHERED_BYTES_MAX

    def add(self, piece: Slice, batch: VisibleBatch) -> None:
        """Buffer a batch. The caller must add one slice at a time, and its batches in order."""
        self._gathered.append(GatheredBatch(piece, batch))
        self._row_count += batch.header.record_count
        self._byte_count += len(batch.records)

    def take(self) -> "Iterator[pa.RecordBatch]":
        """Empty the buffer into record batches of at most `ROWS_MAX` rows. Raises `DamageError` if malformed."""
        import pyarrow as pa  # noqa: PLC0415  optional dependency

        gathered, self._gathered = self._gathered, []
        self._row_count = self._byte_count = 0
        if not gathered:
            return
        decode = decode_gathered if self._needs_records else locate_by_headers
        decoded = decode(gathered, self._schema)
        row_count = len(decoded.offset_delta)
        if row_count:
            arrays = [self._column(name, gathered, decoded) for name in self._schema.names]
            rows = pa.RecordBatch.from_arrays(arrays, schema=self._schema)
            for start in range(0, row_count, ROWS_MAX):
                yield rows.slice(start, ROWS_MAX)

    def _column(self, name: str, gathered: Sequence[GatheredBatch], decoded: DecodedRecords) -> "pa.Array":
        if name in decoded.columns:
            return decoded.columns[name]
        if name == "row_seq":
            return row_sequences(self._first_rows(gathered, decoded.counts.tolist()), decoded)
        return header_column(name, gathered, decoded)

    def _first_rows(self, gathered: Sequence[GatheredBatch], counts: Sequence[int]) -> list[int]:
        """Return the `row_seq` of each batch's first row, and advance the counter."""
        first_rows = []
        for (piece, _), count in zip(gathered, counts, strict=True):
            if piece is not self._row_piece:
                if piece.first_row is None:
                    raise InvariantError(f"row_seq is requested, but {piece} has no first row number")
                self._row_piece, self._next_row = piece, piece.first_row
            first_rows.append(self._next_row)
            self._next_row += count
        return first_rows
