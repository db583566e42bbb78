"""Decodes each change event by its own declaration, and then converts it to the table's columns.

One commit can hold events from before and after a migration. The older ones must end up as they would have if they
had been stored first and converted with the table.
"""

from collections.abc import Mapping
from decimal import Decimal

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from pyspark.sql.types import StringType, StructField, StructType

from exactlog.pipeline.export.columns.export_columns import ExportColumns
from exactlog.pipeline.export.mirror.conversions import can_convert, convert, default_cell, is_boolean_change
from exactlog.pipeline.export.mirror.declarations import UNBOUNDED, Column, Declaration
from exactlog.pipeline.export.mirror.scan import Runs
from exactlog.pipeline.schema import arrow_schema
from exactlog.pipeline.typed.records import RecordDecoder, TypedRows


class EventDecoder:
    """The `ExportColumns.decode_events` of one pass. `fills` has the `MirrorState.fills` of each topic."""

    def __init__(self, runs: Runs, fills: Mapping[str, Mapping[str, Column]]) -> None:
        self._fills = fills
        self._versions: list[tuple[str, Declaration | None]] = [("", None)]
        self._starts = {name: [run.start.offset for run in own] for name, own in runs.items()}
        self._numbers = {name: [self._number(name.topic, run.declaration) for run in own] for name, own in runs.items()}
        self._decoders: dict[int, _VersionDecoder] = {}

    def __call__(self, records: pa.RecordBatch, columns: ExportColumns) -> TypedRows:
        numbers = self._numbers_of(records)
        distinct = np.unique(numbers).tolist() or [0]
        if len(distinct) == 1:
            return self._decoder(distinct[0], columns).decode(records)
        parts = [self._decoder(number, columns).decode(records.filter(numbers == number)) for number in distinct]
        order = np.argsort(np.argsort(numbers, kind="stable"))
        arrays = zip(*((*part.columns, *part[1:]) for part in parts), strict=True)
        *cells, corrupt, is_deleted, is_unfit, events = (pa.concat_arrays(each).take(order) for each in arrays)
        return TypedRows(cells, corrupt, is_deleted, is_unfit, events)

    def _number(self, topic: str, declaration: Declaration | None) -> int:
        if (topic, declaration) not in self._versions:
            self._versions.append((topic, declaration))
        return self._versions.index((topic, declaration))

    def _numbers_of(self, records: pa.RecordBatch) -> np.ndarray:
        """Return each record's index in `_versions`. A tombstone before the first run gets 0."""
        numbers = np.zeros(len(records), np.int64)
        for name, starts in self._starts.items():
            is_own = pc.and_(pc.equal(records["topic"], name.topic), pc.equal(records["partition"], name.partition))
            started = np.searchsorted(starts, np.asarray(records["offset"].filter(is_own)), side="right")
            numbers[np.asarray(is_own, np.bool_)] = np.array([0, *self._numbers[name]])[started]
        return numbers

    def _decoder(self, number: int, columns: ExportColumns) -> _VersionDecoder:
        if number not in self._decoders:
            topic, declaration = self._versions[number]
            self._decoders[number] = _VersionDecoder(columns, declaration, self._fills.get(topic, {}))
        return self._decoders[number]


class _VersionDecoder:
    """Decodes the events of one declaration."""

    def __init__(self, columns: ExportColumns, declaration: Declaration | None, fills: Mapping[str, Column]) -> None:
        assert columns.value_type is not None, "change events are decoded"
        self._columns = columns
        self._declaration = declaration
        self._fills = fills
        self._wanted = arrow_schema(columns.value_type)
        self._own = arrow_schema(StructType(list(map(self._own_field, columns.value_type))))
        self._decoder = RecordDecoder(
            self._own,
            columns.value_format,
            is_inferred=columns.is_inferred,
            registry=columns.value_registry,
        )

    def decode(self, records: pa.RecordBatch) -> TypedRows:
        typed = self._decoder.decode(records["value"], records["headers"])
        if self._declaration is None:
            return typed
        is_unfit = typed.is_unfit
        columns = []
        for own, wanted, cells in zip(self._own, self._wanted, typed.columns, strict=True):
            column = self._declaration.find(wanted.name)
            if column is None:
                columns.append(self._missing_cells(wanted, len(records)))
            elif own.type != wanted.type:
                columns.append(convert(cells, wanted.type, self._columns.value_format.time_zone))
                is_unfit = pc.or_(is_unfit, pc.and_(cells.is_valid(), columns[-1].is_null()))
            elif column.source_type == UNBOUNDED and wanted.type == pa.string():
                columns.append(_without_exponents(cells))
            else:
                columns.append(cells)
        corrupt = pc.if_else(is_unfit, records["value"], typed.corrupt)
        return typed._replace(columns=columns, corrupt=corrupt, is_unfit=is_unfit)

    def _own_field(self, field: StructField) -> StructField:
        """Return the name and the type under which the events hold a column of the table."""
        column = None if self._declaration is None else self._declaration.find(field.name)
        if column is None:
            return field
        # The decoder itself reads any value as text, and any time as the type that the user's DDL gives it.
        has_rule = can_convert if self._columns.is_inferred else is_boolean_change
        if column.data_type and has_rule(column.data_type, field.dataType) and field.dataType != StringType():
            return StructField(column.name, column.data_type)
        return StructField(column.name, field.dataType)

    def _missing_cells(self, field: pa.Field, count: int) -> pa.Array:
        """Return a planned fill or NULLs. Avro would apply any default, even the placeholder for `now()`."""
        fill = self._fills.get(field.name.lower())
        cell = None if fill is None else default_cell(fill, field.type)
        return pa.nulls(count, field.type) if cell is None else pa.repeat(cell, count)


def _without_exponents(numbers: pa.Array) -> pa.Array:
    """Write `0E-30` as the database does."""
    has_exponent = pc.match_substring_regex(numbers, r"^-?[0-9]+(\.[0-9]+)?E[-+][0-9]{1,5}$").fill_null(
        fill_value=False
    )
    plain = [f"{Decimal(text):f}" for text in numbers.filter(has_exponent).to_pylist()]
    return pc.replace_with_mask(numbers, has_exponent, pa.array(plain, pa.string()))
