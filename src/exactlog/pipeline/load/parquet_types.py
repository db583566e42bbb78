"""Gives a Parquet file's columns the meaning that its writer noted and that Arrow ignores.

Arrow returns the stored form of a type that it does not know: the bytes of an ENUM or an INTERVAL, the parts of a
VARIANT, the count of a pandas period. Each would be written as a plausible but wrong value.
"""

import json
import re
from collections.abc import Callable, Iterator
from functools import partial
from typing import Final

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq

from exactlog.core.text.decoding import InputError
from exactlog.pipeline.typed.text_columns import kept

type Conversion = Callable[[pa.Array], pa.Array]

_READ_BY_ARROW: Final = frozenset(
    ("None", "Null", "String", "Int", "Decimal", "Float16", "Date", "Time", "Timestamp", "Geometry", "Geography")
)
"""The logical types that need no conversion. A geometry is the bytes of its WKB."""
_VARIANT: Final = re.compile(r"group field_id=\S+ (.*) \(Variant\(")
_PERIOD_UNITS: Final = {unit: unit for unit in ("Y", "M", "D", "h", "s", "ms", "us", "ns")} | {"min": "m"}
"""The periods that count from 1970 as these units of NumPy do."""
_UNITS_OF_PANDAS_1: Final = {"A": "Y", "H": "h", "T": "min", "S": "s", "L": "ms", "U": "us", "N": "ns"}
_WEEK_ENDS: Final = ("SUN", "MON", "TUE", "WED", "THU", "FRI", "SAT")


def conversions(file: pq.ParquetFile, file_name: str) -> dict[str, Conversion]:
    """Return a function for each column that Arrow misreads. Raises `InputError` for a type that has none."""

    def unsupported(column: str, kind: str) -> InputError:
        return InputError(
            f"column {column} of {file_name} has the type {kind}, which cannot be written as JSON",
            hint="Cast it to a string in the program that writes the file.",
        )

    if variant := _VARIANT.search(str(file.schema)):  # Arrow shows the type of a group only in this text.
        raise unsupported(variant[1], "VARIANT")
    leaf_types = (json.loads(leaf.logical_type.to_json())["Type"] for leaf in _leaves(file))
    found: dict[str, Conversion] = {}
    for field in file.schema_arrow:
        true_type = _true_type(field.type, leaf_types, partial(unsupported, field.name))
        if (frequency := _period_frequency(field)) is not None:
            unit, _, end = frequency.lstrip("0123456789").partition("-")
            unit = _UNITS_OF_PANDAS_1.get(unit, unit)
            if unit not in {"Q", "W", *_PERIOD_UNITS}:
                raise unsupported(field.name, f"period[{frequency}]")
            found[field.name] = partial(_period_text, unit=unit, end=end)
        elif true_type != field.type:
            found[field.name] = partial(_cast, data_type=true_type)
    return found


def named_ranges(file: pq.ParquetFile) -> dict[str, range]:
    """Return a pandas index of evenly spaced integers, such as ids or years, of which the file has only the bounds."""
    try:
        ranges = {
            str(index["name"]): range(index["start"], index["stop"], index["step"])
            for index in file.schema_arrow.pandas_metadata["index_columns"]
            if isinstance(index, dict) and index["name"] is not None
        }
    except KeyError, TypeError, ValueError:  # pandas did not write the file.
        return {}
    # With another length, a later program has only copied the metadata, and pandas ignores it too.
    stored, count = file.schema_arrow.names, file.metadata.num_rows
    return {name: values for name, values in ranges.items() if name not in stored and len(values) == count}


def _leaves(file: pq.ParquetFile) -> Iterator[pq.ColumnSchema]:
    return map(file.schema.column, range(len(file.schema)))


def _true_type(read: pa.DataType, leaf_types: Iterator[str], unsupported: Callable[[str], InputError]) -> pa.DataType:
    """Apply the logical types to Arrow's type. This takes one of them for each leaf."""
    stored = read.storage_type if isinstance(read, pa.BaseExtensionType) else read
    if not stored.num_fields:
        logical = next(leaf_types)
        if logical in {"Enum", "JSON"}:
            return pa.string() if read == pa.binary() else read
        if logical == "UUID":
            return pa.uuid()
        if pa.types.is_duration(stored):  # Parquet has no such type, so only Arrow's metadata shows it.
            raise unsupported(str(stored))
        if logical not in _READ_BY_ARROW:
            raise unsupported(logical.upper())
        return read
    fields = [stored.field(index) for index in range(stored.num_fields)]
    true = [field.with_type(_true_type(field.type, leaf_types, unsupported)) for field in fields]
    if true == fields:
        return read
    if pa.types.is_map(stored):
        return pa.map_(*true[0].type)
    return pa.struct(true) if pa.types.is_struct(stored) else pa.list_(true[0])


def _cast(column: pa.Array, *, data_type: pa.DataType) -> pa.Array:
    return column.cast(data_type)


def _period_frequency(field: pa.Field) -> str | None:
    """Arrow knows the type only if pandas has registered it in this process."""
    if getattr(field.type, "extension_name", None) == "pandas.period":
        return str(field.type.freq)
    notes = field.metadata or {}
    is_period = notes.get(b"ARROW:extension:name") == b"pandas.period"
    return str(json.loads(notes[b"ARROW:extension:metadata"])["freq"]) if is_period else None


def _period_text(column: pa.Array, *, unit: str, end: str) -> pa.Array:
    """Write periods as `2025-01`, `2025Q1`, `2025-01-13/2025-01-19` and so on."""
    counts = column.storage if isinstance(column, pa.ExtensionArray) else column
    values = counts.fill_null(0).to_numpy()

    def text(numbers: np.ndarray, unit: str) -> pa.Array:
        shown = "m" if unit == "h" else unit  # Few programs read an hour without minutes.
        return pa.array(np.datetime_as_string(numbers.astype(f"datetime64[{unit}]").astype(f"datetime64[{shown}]")))

    if unit == "Q":
        texts = pc.binary_join_element_wise(text(values // 4, "Y"), pa.array(values % 4 + 1).cast(pa.string()), "Q")
    elif unit == "W":
        last_days = values * 7 - 4 + _WEEK_ENDS.index(end)  # The week 0 that ends on a Sunday ends on 1969-12-28.
        texts = pc.binary_join_element_wise(text(last_days - 6, "D"), text(last_days, "D"), "/")
    else:
        texts = text(values, _PERIOD_UNITS[unit])
    return kept(texts, counts.is_valid())
