"""Builds the columns that follow from a batch header and a record's position in the batch."""

from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Final

from exactlog.core.model.ids import NO_PRODUCER_ID, NO_SEQUENCE
from exactlog.core.model.sequences import SEQUENCE_MAX
from exactlog.pipeline.read.record_columns import DecodedRecords, GatheredBatch
from exactlog.pipeline.schema import CODEC

if TYPE_CHECKING:
    import numpy as np
    import numpy.typing as npt
    import pyarrow as pa

    type Int64s = npt.NDArray[np.int64]


def header_column(name: str, gathered: Sequence[GatheredBatch], decoded: DecodedRecords) -> "pa.Array":
    """Build any such column except `row_seq`."""
    if name == "offset":
        return _offsets(gathered, decoded)
    if name == "sequence":
        return _sequences(gathered, decoded)
    type_name, value_of = _OF_BATCHES[name]
    return _repeated(gathered, decoded, value_of, type_name)


def row_sequences(first_rows: Sequence[int], decoded: DecodedRecords) -> "pa.Array":
    """Build `row_seq` from the number of each batch's first row."""
    import numpy as np  # noqa: PLC0415  optional dependency
    import pyarrow as pa  # noqa: PLC0415  optional dependency

    counts = decoded.counts
    starts = np.cumsum(counts) - counts
    return pa.array(np.arange(int(counts.sum())) + np.repeat(np.array(first_rows) - starts, counts))


def _repeated(
    gathered: Sequence[GatheredBatch],
    decoded: DecodedRecords,
    value_of: Callable[[GatheredBatch], object],
    type_name: str,
) -> "pa.Array":
    """Repeat one value of each batch for all its records."""
    import numpy as np  # noqa: PLC0415  optional dependency
    import pyarrow as pa  # noqa: PLC0415  optional dependency

    values = [value_of(one) for one in gathered]
    arrow_type = pa.type_for_alias(type_name)
    if values.count(values[0]) == len(values):
        return pa.repeat(pa.scalar(values[0], type=arrow_type), len(decoded.offset_delta))
    of_batches = pa.array(values, type=arrow_type)
    return of_batches.take(pa.array(np.repeat(np.arange(len(values)), decoded.counts)))


def _offsets(gathered: Sequence[GatheredBatch], decoded: DecodedRecords) -> "pa.Array":
    import numpy as np  # noqa: PLC0415  optional dependency
    import pyarrow as pa  # noqa: PLC0415  optional dependency

    base = np.array([one.batch.header.base_offset for one in gathered], dtype=np.int64)
    return pa.array(decoded.offset_delta + np.repeat(base, decoded.counts))


def _sequences(gathered: Sequence[GatheredBatch], decoded: DecodedRecords) -> "pa.Array":
    """Compute the producer sequence numbers, which wrap at 2^31. They are NULL for a batch without any."""
    import numpy as np  # noqa: PLC0415  optional dependency
    import pyarrow as pa  # noqa: PLC0415  optional dependency

    of_batches = [NO_SEQUENCE if _of_producer(one, 0) is None else one.batch.header.base_sequence for one in gathered]
    base = np.repeat(np.array(of_batches, dtype=np.int64), decoded.counts)
    sequences = ((base + decoded.offset_delta) & SEQUENCE_MAX).astype(np.int32)
    return pa.array(sequences, mask=base == NO_SEQUENCE)


def _of_producer[T](one: GatheredBatch, value: T) -> T | None:
    return None if one.batch.header.producer_id == NO_PRODUCER_ID else value


def _timestamp_type(one: GatheredBatch) -> str:
    return "LogAppendTime" if one.batch.header.is_log_append_time else "CreateTime"


_OF_BATCHES: Final[Mapping[str, tuple[str, Callable[[GatheredBatch], object]]]] = {
    CODEC.name: ("int32", lambda one: int(one.batch.header.compression)),
    "topic": ("string", lambda one: one.piece.topic),
    "partition": ("int32", lambda one: one.piece.partition),
    "timestamp_type": ("string", _timestamp_type),
    "timestampType": ("int32", lambda one: int(one.batch.header.is_log_append_time)),
    "producer_id": ("int64", lambda one: _of_producer(one, one.batch.header.producer_id)),
    "producer_epoch": ("int32", lambda one: _of_producer(one, one.batch.header.producer_epoch)),
    "transactional": ("bool", lambda one: one.batch.header.is_transactional),
    "control": ("bool", lambda one: one.batch.header.is_control),
    "delta_version": ("int64", lambda one: one.batch.delta_version),
    "origin_id": ("string", lambda one: one.batch.origin_id),
}
"""The Arrow type and the getter of each column that is constant within a batch."""
