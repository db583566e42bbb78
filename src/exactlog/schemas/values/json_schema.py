"""Finds the type that a JSON Schema describes. It follows `$ref` only into the schema and its registered references.

Whatever has no single type is JSON text. `format` is only an annotation, so a string stays a string.
"""

import json
from collections.abc import Mapping
from typing import Any, Final
from urllib.parse import unquote

from exactlog.schemas.values.value_types import (
    JSON,
    STRING,
    Field,
    ListOf,
    MapOf,
    Record,
    Scalar,
    UnsupportedSchemaError,
    ValueType,
)

_SCALARS: Final = {
    "boolean": Scalar("boolean"),
    "integer": Scalar("long"),
    "number": Scalar("double"),
    "string": STRING,
}
_KINDS: Final = {bool: "boolean", int: "integer", float: "number", str: "string", type(None): "null"}
_MALFORMED: Final = (ValueError, TypeError, LookupError, AttributeError, RecursionError)


def json_schema_type(text: str, imports: Mapping[str, str]) -> ValueType:
    """Parse a schema. `imports` has the texts of its references by name. Raises `UnsupportedSchemaError`."""
    try:
        document = json.loads(text)
        return _Types({name: json.loads(each) for name, each in imports.items()}).of(document, document)
    except _MALFORMED as error:
        raise UnsupportedSchemaError(f"the JSON Schema is not valid: {type(error).__name__}: {error}") from error


class _Types:
    def __init__(self, documents: Mapping[str, object]) -> None:
        self._documents = documents
        self._known: dict[int, ValueType] = {}  # by the identity of the node

    def of(self, node: Any, document: object) -> ValueType:  # noqa: ANN401  JSON
        if not isinstance(node, dict):
            return JSON
        if id(node) not in self._known:
            self._known[id(node)] = JSON  # This is the type of a reference back to the node.
            self._known[id(node)] = _combined([self._own(node, document), *self._parts(node, document)])
        return self._known[id(node)]

    def _own(self, node: dict[str, Any], document: object) -> ValueType | None:
        """Return the type that the node's own keywords give, or None if they give none."""
        kinds = _kinds_of(node) - {"null"}
        if kinds == {"integer", "number"}:
            return _SCALARS["number"]
        if len(kinds) != 1:
            return JSON if kinds else None
        if kinds == {"array"}:
            return ListOf(JSON if "prefixItems" in node else self.of(node.get("items"), document))
        if kinds != {"object"}:
            return _SCALARS.get(kinds.pop(), JSON)
        if not node.get("properties") and isinstance(others := node.get("additionalProperties"), dict):
            return MapOf(self.of(others, document))
        return Record(
            fields=[Field(name, self.of(each, document)) for name, each in node.get("properties", {}).items()]
        )

    def _parts(self, node: dict[str, Any], document: object) -> list[ValueType]:
        parts = [(each, document) for keyword in ("allOf", "anyOf", "oneOf") for each in node.get(keyword, ())]
        if "$ref" in node:
            parts.append(self._target(node["$ref"], document))
        return [self.of(*part) for part in parts if not isinstance(part[0], dict) or _has_type(part[0])]

    def _target(self, reference: str, document: Any) -> tuple[object, object]:  # noqa: ANN401  JSON
        name, _, pointer = reference.partition("#")
        document = self._documents.get(name) if name else document
        node: Any = document
        try:
            for step in (unquote(each).replace("~1", "/").replace("~0", "~") for each in pointer.split("/")[1:]):
                node = node[int(step) if isinstance(node, list) else step]
        except _MALFORMED:
            node = None
        return node if pointer[:1] in {"", "/"} else None, document


def _kinds_of(node: dict[str, Any]) -> set[str]:
    if "type" in node:
        return {node["type"]} if isinstance(node["type"], str) else set(node["type"])
    if "properties" in node or "items" in node:
        return {"object" if "properties" in node else "array"}
    return {_KINDS.get(type(each), "any") for each in ([node["const"]] if "const" in node else node.get("enum", ()))}


def _has_type(node: dict[str, Any]) -> bool:
    """Return whether a branch says more than that it is null or has some constraint."""
    return bool(_kinds_of(node) - {"null"}) or not node.keys().isdisjoint(("$ref", "allOf", "anyOf", "oneOf"))


def _combined(types: list[ValueType | None]) -> ValueType:
    """Return a type that holds a value of any of the types."""
    known = [each for each in types if each is not None]
    records = [each for each in known if isinstance(each, Record)]
    if len(known) > 1 and len(records) == len(known):
        members: dict[str, list[ValueType | None]] = {}
        for field in (field for record in records for field in record.fields):
            members.setdefault(field.name, []).append(field.type)
        return Record(fields=[Field(name, _combined(each)) for name, each in members.items()])
    if set(known) == {_SCALARS["integer"], _SCALARS["number"]}:
        return _SCALARS["number"]
    return known[0] if len(set(known)) == 1 else JSON
