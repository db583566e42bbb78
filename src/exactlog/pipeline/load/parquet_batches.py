"""Reads a Parquet file with the true values of the times that Spark, Hive and Impala write.

An INT96 time has nanoseconds in any year. Arrow's nanoseconds wrap around outside the years 1677 to 2262, and its
microseconds drop digits. So such a file is read in both units, and their difference gives the last three digits.
"""

import json
from collections.abc import Iterator, Mapping
from datetime import date
from functools import partial
from typing import BinaryIO, Final

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq

from exactlog.core.text.decoding import InputError
from exactlog.pipeline.load.parquet_types import Conversion, conversions, named_ranges
from exactlog.pipeline.typed.json_objects import leaves

BATCH_BYTES: Final = 32 * 1024 * 1024
"""The size at which a load ends a batch. It counts the names too, because each record repeats them."""

_ROWS: Final = 4_096
_STEP_ROWS: Final = 128
"""Rows are read in small steps, because the metadata does not show the size of repeated or uneven values."""
_BUFFER_BYTES: Final = 128 * 1024
"""Without a buffer for each column, Arrow reads a whole row group into memory."""
_GREGORIAN_START: Final = date(1582, 10, 15)
_SPARK_SCHEMA: Final = b"org.apache.spark.sql.parquet.row.metadata"


class ParquetBatches:
    """The rows of one file. Its methods raise Arrow's errors if the file is not valid Parquet."""

    def __init__(self, stream: BinaryIO, name: str) -> None:
        self._name = name
        file = pa.PythonFile(stream, mode="r")  # Its lock keeps the seeks of the two readers apart.
        reader = partial(pq.ParquetFile, file, buffer_size=_BUFFER_BYTES, pre_buffer=False)
        self._in_micros = reader(coerce_int96_timestamp_unit="us")
        self._in_nanos = reader(metadata=self._in_micros.metadata)
        self._stored_names: list[str] = self._in_micros.schema_arrow.names
        self._ranges = named_ranges(self._in_micros)
        self.names = [*self._stored_names, *self._ranges]
        self.row_count: int = self._in_micros.metadata.num_rows
        self._has_int96 = self._in_nanos.schema_arrow != self._in_micros.schema_arrow
        self._notes = self._in_micros.metadata.metadata or {}
        self._is_from_spark = _SPARK_SCHEMA in self._notes

    def __iter__(self) -> Iterator[pa.RecordBatch]:
        """Yield the rows. Raises `InputError` at a date in the Julian calendar, or at a type that cannot be read."""
        self._reject_spark_types()
        in_micros, in_nanos = (conversions(file, self._name) for file in (self._in_micros, self._in_nanos))
        start = 0
        for steps in self._grouped_steps():
            micros = _joined([each[0] for each in steps], in_micros)
            nanos = _joined([each[1] for each in steps], in_nanos) if self._has_int96 else micros
            columns = []
            for name in self._stored_names:
                self._reject_julian_dates(name, micros[name], nanos[name])
                columns.append(self._exact(micros[name], nanos[name]))
            columns += [pa.array(index[start : start + len(micros)], pa.int64()) for index in self._ranges.values()]
            start += len(micros)
            yield pa.RecordBatch.from_arrays(columns, names=self.names)

    def _grouped_steps(self) -> Iterator[list[tuple[pa.RecordBatch, ...]]]:
        """Yield the steps of each batch. A step has its rows in microseconds, and with INT96 also in nanoseconds."""
        files = [self._in_micros, self._in_nanos] if self._has_int96 else [self._in_micros]
        names_bytes = sum(len(column.path) for column in self._in_micros.schema)
        steps = []
        rows = size = 0
        for step in zip(*map(_steps, files), strict=True):
            steps.append(step)
            rows += len(step[0])
            size += step[0].get_total_buffer_size() + len(step[0]) * names_bytes
            if rows >= _ROWS or size >= BATCH_BYTES:
                yield steps
                steps = []
                rows = size = 0
        if steps:
            yield steps

    def _reject_spark_types(self) -> None:
        """Reject the types whose stored form is not their value: the bytes of a variant, the count of an interval."""
        try:
            fields = json.loads(self._notes[_SPARK_SCHEMA])["fields"]
        except KeyError, TypeError, ValueError:  # Without Spark's schema, the file's own types hold.
            return
        for field in fields:
            for kind in _scalar_types(field):
                if kind.startswith(("variant", "interval")):
                    raise InputError(
                        f"column {field['name']} of {self._name} has the type {kind}, which only Spark can read",
                        hint="Read the file with Spark, and write it with write_exactly_once.",
                    )

    def _exact(self, micros: pa.Array, nanos: pa.Array) -> pa.Array:
        """Combine the two readings of a column. Their types differ only where the file has INT96."""
        if micros.type == nanos.type:
            return micros
        if pa.types.is_timestamp(micros.type):
            return self._exact_times(micros, nanos)
        mask = micros.is_null()
        if pa.types.is_struct(micros.type):
            members = list(map(self._exact, micros.flatten(), nanos.flatten(), strict=True))
            return pa.StructArray.from_arrays(members, names=micros.type.names, mask=mask)
        items = self._exact(micros.values, nanos.values)
        if pa.types.is_map(micros.type):
            return pa.MapArray.from_arrays(micros.offsets, *items.flatten(), mask=mask)
        if pa.types.is_fixed_size_list(micros.type):
            return pa.FixedSizeListArray.from_arrays(items, micros.type.list_size, mask=mask)
        return type(micros).from_arrays(micros.offsets, items, mask=mask)

    def _exact_times(self, micros: pa.Array, nanos: pa.Array) -> pa.Array:
        """Return timestamps, or ISO 8601 text if a time has digits below a microsecond."""
        is_instant = self._is_from_spark or micros.type.tz is not None  # Spark uses INT96 only for times in UTC.
        rest = pc.subtract(nanos.cast(pa.int64()), pc.multiply(micros.cast(pa.int64()), 1_000))  # Both wrap alike.
        if not pc.not_equal(rest, 0).true_count:
            return micros.cast(pa.timestamp("us", "UTC" if is_instant else None))
        text = pc.replace_substring(micros.cast(pa.timestamp("us")).cast(pa.string()), " ", "T")
        digits = pc.utf8_lpad(rest.cast(pa.string()), 3, "0")
        return pc.binary_join_element_wise(text, digits, "Z" if is_instant else "", "")

    def _reject_julian_dates(self, name: str, micros: pa.Array, nanos: pa.Array) -> None:
        """Reject a date that would be off by days, because Spark 2 and its legacy mode use another calendar."""
        if not self._is_from_spark:
            return
        is_spark_2 = self._notes.get(b"org.apache.spark.version", b"2.").startswith(b"2.")
        for leaf, other in zip(leaves(micros), leaves(nanos), strict=True):
            if leaf.type != other.type:
                legacy_mark = b"org.apache.spark.legacyINT96"
            elif pa.types.is_date(leaf.type) or (pa.types.is_timestamp(leaf.type) and leaf.type.tz is not None):
                legacy_mark = b"org.apache.spark.legacyDateTime"
            else:
                continue
            is_legacy = is_spark_2 or legacy_mark in self._notes
            if is_legacy and pc.less(leaf.cast(pa.date32()), _GREGORIAN_START).true_count:
                raise InputError(
                    f"column {name} of {self._name} has a date before {_GREGORIAN_START} in Spark's legacy calendar",
                    hint="Read the file with Spark 4 and write it again, which converts such dates.",
                )


def _steps(file: pq.ParquetFile) -> Iterator[pa.RecordBatch]:
    """Yield a few rows at a time, without the dictionaries that would hide their size."""
    encoded = [
        (index, field.name) for index, field in enumerate(file.schema_arrow) if pa.types.is_dictionary(field.type)
    ]
    for stored in file.iter_batches(_STEP_ROWS, use_threads=False):
        rows = stored
        for index, name in encoded:
            rows = rows.set_column(index, name, stored.column(index).dictionary_decode())
        yield rows


def _joined(steps: list[pa.RecordBatch], converted: Mapping[str, Conversion]) -> pa.RecordBatch:
    table = pa.Table.from_batches(steps)
    columns = {name: table[name].combine_chunks() for name in table.column_names}
    return pa.record_batch(columns | {name: convert(columns[name]) for name, convert in converted.items()})


def _scalar_types(node: object) -> Iterator[str]:
    """Yield the type names in a part of Spark's JSON schema."""
    if isinstance(node, str):
        yield node
    elif isinstance(node, dict):
        for part in (*node.get("fields", ()), *map(node.get, ("type", "elementType", "keyType", "valueType"))):
            yield from _scalar_types(part)
