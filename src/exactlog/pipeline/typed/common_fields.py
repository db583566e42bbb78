"""Finds the fields that would take the name of a log's column, although only some records have them.

In a flat read, a field `key` takes that name, and the record's key becomes `_key`. If inference allowed that for a
field of one record, every query of `key` would change its meaning when that record arrives.
"""

import shlex
from collections.abc import Collection, Iterable
from typing import Final, NamedTuple

import msgspec
import pyarrow as pa

from exactlog.pipeline.schema import COLUMN_NAMES, KAFKA_COLUMNS
from exactlog.pipeline.typed.json_objects import load_object, select_objects
from exactlog.pipeline.typed.shapes import Fields, fields_ddl
from exactlog.pipeline.typed.value_schema import ValueSchemaError, log_column_name
from exactlog.type_preparation import prepared

_WATCHED: Final = frozenset({*COLUMN_NAMES, *(column.name.lower() for column in KAFKA_COLUMNS)}) - {"value"}


class Ambiguity(NamedTuple):
    """Some column names that have two meanings, and the words of the error."""

    names: frozenset[str]
    message: str
    hint: str

    def error(self) -> ValueSchemaError:
        return ValueSchemaError(self.message, hint=self.hint)


class CommonFields:
    """The fields that are named like a log's column, and that every JSON object so far has or declares."""

    def __init__(self, parts: Iterable[CommonFields] = ()) -> None:
        self._names: set[str] | None = None
        for part in parts:
            if part._names is not None:  # noqa: SLF001  the same class
                self._narrow(part._names)  # noqa: SLF001

    def observe(self, values: pa.Array, declared: Collection[str]) -> None:
        """Take some values. Tombstones and values that are not JSON objects do not count.

        Args:
            declared: the fields that all these objects declare, or are known to have. They need no check.
        """
        if self._names is not None and self._names.issubset(declared):
            return
        objects = select_objects(values)[1]
        is_checked = False
        for members in (found for each in objects if (found := load_object(each.as_py())) is not None):
            names = self._narrow([*members, *declared]).difference(declared)
            if not names or (not is_checked and _all_have(objects.to_pylist(), names)):
                return
            is_checked = True

    def _narrow(self, names: Iterable[str]) -> set[str]:
        watched = {name for name in names if name.lower().lstrip("_") in _WATCHED}
        self._names = watched if self._names is None else self._names & watched
        return self._names

    def ambiguity(self, fields: Fields, column_names: Iterable[str]) -> Ambiguity | None:
        """Describe the inferred fields that rename one of these columns of the log, but that some objects lack."""
        common = self._names or ()
        moves = {
            (before, after)
            for name in column_names
            if name != "value" and (before := log_column_name(name, common)) != (after := log_column_name(name, fields))
        }
        taken = {before.lower(): after for before, after in moves}
        partial = [name for name in fields if name.lower() in taken]
        if not partial:
            return None
        name = partial[0]
        others = fields_ddl({each: shape for each, shape in fields.items() if each not in partial}, unknown="string")
        return Ambiguity(
            frozenset({*partial, *(each for move in moves for each in move)}),
            f"only some values have the field {name}, so that name could mean the field or the record's own column",
            "Choose with DDL in valueSchema, schema= or --schema. For the record's column, "
            f"{f'pass {shlex.quote(others)}' if others else 'read without a schema'}. For the field, pass "
            f"{shlex.quote(fields_ddl(fields, unknown='string'))}; the record's column is then {taken[name.lower()]}.",
        )


def _all_have(objects: list[bytes], names: Collection[str]) -> bool:
    """Return whether all are valid JSON and have these fields. It is much faster than parsing each one."""
    required = msgspec.defstruct("Required", [(name, msgspec.Raw) for name in names], gc=False)
    try:
        msgspec.json.Decoder(prepared(required)).decode_lines(b"\n".join(objects))
    except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
        return False
    return True
