"""Finds the properties that JSON values have beyond their JSON Schema, so that an export does not drop them."""

import json
from collections.abc import Iterator
from contextlib import suppress
from typing import Final

import msgspec
import pyarrow as pa

from exactlog.pipeline.typed.infer import widen
from exactlog.pipeline.typed.shapes import Fields, Shape, is_column_name, item_of, shape_ddl
from exactlog.schemas.values.value_types import ListOf, MapOf, Record, ValueType

_TYPES: Final = {"bigint": "integer", "double": "number", "boolean": "boolean"}


def undeclared_schema(declared: ValueType, payloads: pa.Array) -> str | None:
    """Return a JSON Schema of the undeclared properties that have a value, or None if there are none."""
    fields: Fields = {}
    extras: set[bytes] = set()
    for payload in payloads.to_pylist():
        with suppress(msgspec.DecodeError, UnicodeError, RecursionError):  # The value is corrupt, and is kept whole.
            extras.update(map(msgspec.json.encode, _extras(msgspec.json.decode(payload), declared)))
    widen(fields, pa.array(sorted(extras), pa.binary()))
    found = _schema(fields, declared)
    return None if found is None else json.dumps(found)


def _extras(value: object, declared: ValueType) -> Iterator[object]:
    """Yield each undeclared property inside the objects and arrays that lead to it. A map's keys are left out."""
    if isinstance(declared, Record) and isinstance(value, dict) and declared.fields:
        for field in declared.fields:
            if isinstance(member := value.pop(field.name, None), dict | list):
                yield from ({field.name: each} for each in _extras(member, field.type))
        if value:
            yield value
    elif isinstance(declared, ListOf) and isinstance(value, list):
        yield from ([each] for item in value for each in _extras(item, declared.item))
    elif isinstance(declared, MapOf) and isinstance(value, dict):
        yield from ({"item": each} for item in value.values() for each in _extras(item, declared.item))


def _schema(shape: Shape, declared: ValueType | None) -> dict[str, object] | None:
    if isinstance(shape, dict) and isinstance(declared, Record | None):
        known = {field.name: field.type for field in declared.fields} if declared else {}
        members = {name: _schema(each, known.get(name)) for name, each in shape.items() if is_column_name(name)}
        properties = {name: each for name, each in members.items() if each is not None}
        return {"properties": properties} if properties else None
    if isinstance(shape, list) and isinstance(declared, ListOf | None):
        items = _schema(shape[0], declared.item if declared else None)
        return None if items is None else {"items": items}
    if isinstance(shape, dict) and isinstance(declared, MapOf):
        items = _schema(item_of(shape), declared.item)
        return None if items is None else {"type": "object", "additionalProperties": items}
    ddl = None if declared is not None else shape_ddl(shape)
    return None if ddl is None else {"type": _TYPES.get(ddl, "string")}
