"""Turns an Avro schema into the type model, and into a plain schema that has the same encoding.

The libraries get the plain schema. It has no logical types or enums, because the libraries convert those without
checking them. Each branch of a union is wrapped in a record, so that a value shows its branch.
"""

import json
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import replace
from typing import Any, Final

from exactlog.schemas.values.value_types import (
    JSON,
    Default,
    Field,
    Kind,
    ListOf,
    MapOf,
    Record,
    Scalar,
    UnsupportedSchemaError,
    ValueType,
    branch_name,
)

DEPTH_MAX: Final = 50
"""How deep recursive records may be nested in one value. fastavro would overflow the C stack without a limit."""

_PRIMITIVES: Final[Mapping[str, Scalar]] = {
    kind: Scalar(kind) for kind in ("boolean", "int", "long", "float", "double", "string", "bytes")
}
_UNITS: Final = {"millis": 10**6, "micros": 10**3, "nanos": 1}
_TEMPORAL: Final[Mapping[str, tuple[Kind, int]]] = {
    "date": ("date", 0),
    **{f"time-{name}": ("time", unit) for name, unit in _UNITS.items()},
    **{f"timestamp-{name}": ("timestamp", unit) for name, unit in _UNITS.items()},
    **{f"local-timestamp-{name}": ("local_timestamp", unit) for name, unit in _UNITS.items()},
    "io.debezium.time.Date": ("date", 0),
    "io.debezium.time.Time": ("time", 10**6),
    "io.debezium.time.MicroTime": ("time", 10**3),
    "io.debezium.time.NanoTime": ("time", 1),
    "io.debezium.time.Timestamp": ("local_timestamp", 10**6),
    "io.debezium.time.MicroTimestamp": ("local_timestamp", 10**3),
    "io.debezium.time.NanoTimestamp": ("local_timestamp", 1),
}
_EMPTY_MAX: Final = 100
_SCALE_MAX: Final = 1_000
_MALFORMED: Final = (ValueError, TypeError, LookupError, AttributeError, RecursionError)
_TOO_DEEP: Final = {"type": "fixed", "size": 2**31 - 1}  # No value has this many bytes left.


class AvroSchema:
    """A parsed schema.

    Args:
        imports: the texts of the schemas that it refers to, each after those that it needs.

    Attributes:
        plain: the plain schema, as parsed JSON.

    Raises:
        UnsupportedSchemaError: the schema is malformed, or has an array of items that take no bytes.
    """

    def __init__(self, text: str, imports: Iterable[str] = ()) -> None:
        self._named: dict[str, tuple[ValueType, object]] = {}
        self._open: set[Record] = set()
        self._encodings: dict[Record, list[object]] = {}
        self._printed: dict[tuple[Record, int], str] = {}
        self._empty_counts: dict[Record, int] = {}
        self._name_count = 0
        try:
            for each in imports:
                self._parse(json.loads(each), "")
            self.type, self.is_nullable, encoding = self._parse(json.loads(text), "")
            self.plain = self._print(encoding, 0)
        except _MALFORMED as error:
            raise UnsupportedSchemaError(f"the Avro schema is not valid: {type(error).__name__}: {error}") from error

    def _parse(self, node: Any, namespace: str) -> tuple[ValueType, bool, object]:  # noqa: ANN401  JSON
        """Return the type, whether it allows null, and its encoding: a plain schema with `Record`s for records."""
        if isinstance(node, list):
            return self._parse_union(node, namespace)
        kind = node if isinstance(node, str) else node["type"]
        if not isinstance(kind, str):
            return self._parse(kind, namespace)
        attributes = {} if isinstance(node, str) else node
        if kind == "null":
            return JSON, True, "null"
        if kind in _PRIMITIVES:
            return _annotated(_PRIMITIVES[kind], attributes), False, "long" if kind == "int" else kind
        if attributes and kind in {"array", "map"}:
            member = "items" if kind == "array" else "values"
            item, has_nulls, encoding = self._parse(node[member], namespace)
            if kind == "array" and self._empty_count(encoding):  # A few bytes could claim any number of such items.
                raise UnsupportedSchemaError("the Avro schema has an array of nulls or of empty records")
            return (ListOf if kind == "array" else MapOf)(item, has_nulls), False, {"type": kind, member: encoding}
        if attributes and kind in {"record", "error", "enum", "fixed"}:
            kind = self._define(node, namespace)
            namespace = ""
        found, encoding = self._named.get(f"{namespace}.{kind}") or self._named[kind]
        if isinstance(found, Record) and found in self._open:
            found.is_recursive = True
        return found, False, encoding

    def _define(self, node: dict[str, Any], namespace: str) -> str:
        """Parse a named type, and return its full name."""
        name: str = node["name"]
        if "." not in name and (namespace := node.get("namespace", namespace)):
            name = f"{namespace}.{name}"
        namespace = name.rpartition(".")[0]
        if node["type"] == "enum":
            self._named[name] = Scalar("enum", symbols=tuple(enumerate(map(str, node["symbols"])))), "long"
        elif node["type"] == "fixed":
            size = int(node["size"])
            self._named[name] = _annotated(Scalar("bytes", size=size), node), {"type": "fixed", "size": size}
        else:
            record = Record(frozenset(each.rpartition(".")[2] for each in (name, *node.get("aliases", ()))))
            self._named[name], encodings = (record, record), self._encodings.setdefault(record, [])
            self._open.add(record)
            for member in node["fields"]:
                found, is_nullable, encoding = self._parse(member["type"], namespace)
                aliases = frozenset(member.get("aliases", ()))
                field = Field(str(member["name"]), found, is_nullable, record.names, aliases)
                if "default" in member:
                    with suppress(*_MALFORMED):  # Registries hold schemas with invalid defaults, which readers ignore.
                        field = replace(field, default=Default(found, _default(found, member["default"])))
                record.fields.append(field)
                encodings.append(encoding)
            if len({field.name for field in record.fields}) < len(record.fields):
                raise ValueError(f"record {name} has two fields with one name")
            counts = list(map(self._empty_count, encodings))
            if sum(counts) > _EMPTY_MAX:
                raise UnsupportedSchemaError(f"Avro record {name} has more than {_EMPTY_MAX} fields that take no bytes")
            self._empty_counts[record] = 1 + sum(counts) if all(counts) else 0
            self._open.remove(record)
        return name

    def _parse_union(self, branches: list[object], namespace: str) -> tuple[ValueType, bool, object]:
        parsed = [self._parse(branch, namespace) for branch in branches]
        types = [found for found, _, encoding in parsed if encoding != "null"]
        is_nullable = len(types) < len(parsed)
        if len(types) < 2:
            return types[0] if types else JSON, is_nullable, [encoding for _, _, encoding in parsed]
        union, encodings = Record(is_union=True), list[object]()
        for branch, (found, _, encoding) in zip(branches, parsed, strict=True):
            if encoding == "null":
                encodings.append(encoding)
                continue
            name = _record_name(branch) if isinstance(found, Record) else branch_name(found)
            if name in {field.name for field in union.fields}:
                name = f"{name}_{len(union.fields)}"
            union.fields.append(Field(name, found))
            wrapper = Record(fields=[union.fields[-1]])
            self._encodings[wrapper] = [encoding]
            encodings.append(wrapper)
        return union, is_nullable, encodings

    def _empty_count(self, encoding: object) -> int:
        """Return the number of values in a type that takes no bytes, or 0 for any other type."""
        if isinstance(encoding, Record):
            return self._empty_counts.get(encoding, 0)
        return int(encoding in ("null", {"type": "fixed", "size": 0}))

    def _print(self, encoding: object, depth: int) -> object:
        """Name the records and fixed types. A recursive record gets one definition for each depth."""
        self._name_count += 1
        name = f"t{self._name_count}"
        if isinstance(encoding, list):
            return [self._print(branch, depth) for branch in encoding]
        if isinstance(encoding, dict):
            members = {key: self._print(encoding[key], depth) for key in ("items", "values") if key in encoding}
            return encoding | (members or {"name": name})
        if not isinstance(encoding, Record):
            return encoding
        depth += encoding.is_recursive
        if depth > DEPTH_MAX:
            return {**_TOO_DEEP, "name": name}
        if (earlier := self._printed.setdefault((encoding, depth), name)) != name:
            return earlier
        pairs = zip(encoding.fields, self._encodings[encoding], strict=True)
        fields = [{"name": field.name, "type": self._print(each, depth)} for field, each in pairs]
        return {"type": "record", "name": name, "fields": fields}


def _record_name(node: Any) -> str:  # noqa: ANN401  JSON
    if isinstance(node, dict):
        return _record_name(node.get("name", node["type"]))
    return str(node).rpartition(".")[2]


def _annotated(scalar: Scalar, attributes: Mapping[str, Any]) -> Scalar:
    """Apply a logical type, or one of Debezium's. Avro ignores an unknown or invalid one."""
    logical = str(attributes.get("logicalType") or attributes.get("connect.name"))
    if logical in _TEMPORAL and scalar.kind in {"int", "long"}:
        kind, unit = _TEMPORAL[logical]
        return Scalar(kind, unit=unit)
    if logical == "uuid" and scalar.size == 16:
        return replace(scalar, kind="uuid")
    if logical == "uuid" and scalar.kind == "string":
        return replace(scalar, is_uuid=True)
    precision, scale = attributes.get("precision"), attributes.get("scale", 0)
    is_valid = type(precision) is int and type(scale) is int and 0 <= scale <= min(precision, _SCALE_MAX)
    if logical == "decimal" and scalar.kind == "bytes" and is_valid and precision:
        return replace(scalar, kind="decimal", precision=precision, scale=scale)
    return scalar


def _default(value_type: ValueType, given: Any) -> object:  # noqa: ANN401  JSON
    """Convert a default to a raw value. Raises one of `_MALFORMED`."""
    if given is None:
        return None
    match value_type:
        case Record(is_union=True):
            for branch in value_type.fields:
                with suppress(*_MALFORMED):
                    return {branch.name: _default(branch.type, given)}
            raise ValueError(given)
        case Record():
            return {
                f.name: f.default.value if f.default and f.name not in given else _default(f.type, given[f.name])
                for f in value_type.fields
            }
        case ListOf() if isinstance(given, list):
            return [_default(value_type.item, item) for item in given]
        case MapOf():
            return {key: _default(value_type.item, item) for key, item in given.items()}
        case Scalar():
            return _scalar_default(value_type, given)
        case _:
            raise ValueError(given)


def _scalar_default(scalar: Scalar, given: Any) -> object:  # noqa: ANN401  JSON
    if scalar.kind == "enum":
        return [name for _, name in scalar.symbols].index(given)
    if scalar.kind in {"bytes", "uuid", "decimal"}:
        return given.encode("latin-1")
    if scalar.kind in {"float", "double"}:
        return float(given)
    if type(given) is not {"string": str, "boolean": bool}.get(scalar.kind, int):
        raise ValueError(given)
    return given
