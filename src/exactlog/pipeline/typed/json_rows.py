"""Decodes JSON values, or the rows of change events in JSON, and explains those that do not fit."""

from collections.abc import Iterable, Sequence
from typing import NamedTuple

import pyarrow as pa
import pyarrow.compute as pc

from exactlog.pipeline.typed.advice import advise_cell, shortened
from exactlog.pipeline.typed.cells import MISFITS, dump
from exactlog.pipeline.typed.ddl import type_name
from exactlog.pipeline.typed.debezium import EVENT_FACTS, Change, ChangeReader
from exactlog.pipeline.typed.decode import ValueDecoder
from exactlog.pipeline.typed.json_objects import Json, load_object
from exactlog.pipeline.typed.spelling_search import first_other_spelling
from exactlog.pipeline.typed.spellings import other_spelling_reason
from exactlog.pipeline.typed.value_conventions import ValueFormat


class Rows(NamedTuple):
    """The columns of some values, and masks of the corrupt ones and of those that delete a row.

    Attributes:
        events: the `EVENT_FACTS` of change events. An unsent field does not count in `is_corrupt`.
    """

    columns: Sequence[pa.Array]
    is_corrupt: pa.Array
    is_deleted: pa.Array
    events: pa.StructArray | None = None


class JsonRows:
    """Decodes JSON into the fields of a schema. Raises `ValueSchemaError` for an unsupported type."""

    def __init__(
        self,
        schema: pa.Schema,
        value_format: ValueFormat,
        *,
        is_inferred: bool,
        marks_unknown: bool = False,
    ) -> None:
        self._schema, self._format = schema, value_format
        self._values = ValueDecoder(schema, value_format, is_exact=is_inferred, marks_unknown=marks_unknown)
        self._changes = None if value_format.unwrap is None else ChangeReader(None if is_inferred else schema)

    def rows(self, values: pa.Array) -> Rows:
        """Return one row for each value."""
        if self._changes is None:
            return Rows(*self._values.decode(values), values.is_null())
        changes = [self._changes.read(value) for value in values.to_pylist()]
        columns, is_corrupt = self._values.decode(rows_of(changes))
        has_problem = pa.array([change.problem is not None for change in changes], pa.bool_())
        is_deleted = pa.array([change.is_deleted for change in changes], pa.bool_())
        events = pa.array([change.facts for change in changes], EVENT_FACTS)
        return Rows(columns, pc.or_(is_corrupt, has_problem), is_deleted, events)

    def first_misfit(self, values: Iterable[bytes]) -> tuple[str, str] | None:
        """Return the name of the first field whose cell needs another type, and a description of that cell."""
        for value in values:
            change = Change(value) if self._changes is None else self._changes.read(value)
            found = (change.problem is None and load_object(change.row or b"")) or {}
            for field in self._values.misfits(found):
                if _fits_string(found[field.name]):
                    return field.name, self._misfit_reason(field, found[field.name])
        return None

    def explain(self, value: bytes) -> str:
        """Show a corrupt value, say why it does not fit, and name the option that may help."""
        change = Change(value) if self._changes is None else self._changes.read(value)
        shown = shortened((change.row or value).decode(errors="backslashreplace"))
        found = load_object(change.row or b"")
        if change.problem is not None or found is None:
            return f"{shown} ({shortened(change.problem or 'it is not one JSON object in UTF-8')})"
        for field in self._values.misfits(found):
            return f"{shown} ({self._misfit_reason(field, found[field.name])})"
        if unsent := change.facts.unsent_reason:
            return f"{shown} ({shortened(unsent)})"
        unknown = self._values.unknown_field(found)
        if unknown is not None:
            return f"{shown} ({no_column_reason([unknown])})"
        spelling = first_other_spelling(found, self._schema)
        return shown if spelling is None else f"{shown} ({other_spelling_reason(*spelling)})"

    def _misfit_reason(self, field: pa.Field, cell: Json) -> str:
        reason = shortened(f"field {field.name} has {_shown(cell)}, which does not fit {type_name(field.type)}")
        is_time = pa.types.is_timestamp(field.type)
        advice = advise_cell(cell, self._format, is_time=is_time) if isinstance(cell, str) else None
        return f"{reason}; {advice}" if advice else reason


def _fits_string(cell: Json) -> bool:
    """Return False for a lone surrogate or an extreme depth, which no type can hold."""
    try:
        dump(cell).encode()
    except MISFITS:
        return False
    return True


def _shown(cell: Json) -> str:
    try:
        return dump(cell)
    except RecursionError:  # `dump` needs more stack for each level than the parser does.
        return "a very deeply nested value"


def no_column_reason(paths: Iterable[str]) -> str:
    """Say why a value with these fields is marked as corrupt, and what to do."""
    names = shortened(", ".join(map(ascii, paths)))
    return f"the query was planned without a column for {names}; give the schema as DDL to add or ignore such a field"


def rows_of(changes: list[Change]) -> pa.Array:
    return pa.array([change.row for change in changes], pa.binary())
