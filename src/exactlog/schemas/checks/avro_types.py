"""Validates an Avro schema, and rewrites it in one spelling.

The libraries are not enough here. Each accepts some schemas that Java's parser rejects, and their errors do not name
the field. The rewritten schema has only full names, and keeps defaults, documentation and logical types.
"""

import re
from decimal import Decimal
from typing import Any, Final

from exactlog.core.schemas.rejections import RejectedError, invalid_schema
from exactlog.core.schemas.state import Source
from exactlog.schemas.checks import json_text

type AvroType = Any
"""A primitive's name, a named type's full name, a list for a union, or a dictionary."""

PRIMITIVES: Final = frozenset({"null", "boolean", "int", "long", "float", "double", "bytes", "string"})
NAMED: Final = frozenset({"record", "enum", "fixed"})

_NAME: Final = re.compile(r"[^\W\d]\w*")  # Java also accepts letters outside ASCII
_NAMESPACE_PART: Final = re.compile(r"[\w-]+")  # Debezium derives a namespace from a topic's name
_ELEMENTS: Final = {"array": "items", "map": "values"}
_INTEGER_BITS: Final = {"int": 31, "long": 63}


class AvroDefinitions:
    """A parsed schema with its imports.

    Attributes:
        root: the rewritten schema.
        named: the definition of each named type, by its full name.

    Raises:
        RejectedError: the schema is invalid. Names and defaults are checked only with `is_strict`.
    """

    def __init__(self, source: Source, *, is_strict: bool = False) -> None:
        self.named: dict[str, dict[str, Any]] = {}
        self._is_strict = False
        self._own_names: set[str] = set()
        self._defaults: list[tuple[str, dict[str, Any]]] = []
        for name, each in source.imports:
            self._parse(json_text.load(each.text), "", name)
        self._is_strict = is_strict
        self.root = self._parse(json_text.load(source.schema.text), "", "")
        for where, field in self._defaults:  # last, because a default may be of the record that contains it
            if not self._fits(field["default"], field["type"]):
                default, kind = json_text.compact(field["default"]), self.describe(field["type"])
                raise _invalid(where, f"the default {default} is not a valid {kind}")

    def resolve(self, node: AvroType) -> AvroType:
        """Return a union as it is, and any other type as a dictionary."""
        return self.named.get(node, {"type": node}) if isinstance(node, str) else node

    def describe(self, node: AvroType) -> str:
        node = self.resolve(node)
        if isinstance(node, list):
            return f"union of {', '.join(map(self.describe, node))}"
        return f"{node['type']} {node['name']}" if node["type"] in NAMED else str(node["type"])

    def _parse(self, node: object, namespace: str, where: str) -> AvroType:
        if isinstance(node, str):
            return self._refer(node, namespace, where)
        if isinstance(node, list):
            return self._union(node, namespace, where)
        if not isinstance(node, dict) or not isinstance(kind := node.get("type"), str):
            raise _invalid(where, 'a type must be a name, a list, or an object whose "type" is a name')
        if kind in NAMED or kind == "error":
            return self._define(node, namespace, where)
        if element := _ELEMENTS.get(kind):
            if element not in node:
                raise _invalid(where, f'the {kind} needs "{element}"')
            return {**node, element: self._parse(node[element], namespace, where)}
        return node if kind in PRIMITIVES and len(node) > 1 else self._refer(kind, namespace, where)

    def _refer(self, name: str, namespace: str, where: str) -> str:
        if name in PRIMITIVES:
            return name
        for candidate in (_qualify(name, namespace), name):
            if candidate in self.named:
                return candidate
        if name == "object":
            raise _invalid(where, 'the type "object" is unknown; for JSON Schema, set schemaType to JSON')
        raise _invalid(where, f'the type "{name}" is unknown; define it before its first use, or add a reference')

    def _union(self, branches: list[object], namespace: str, where: str) -> AvroType:
        parsed = [self._parse(each, namespace, where) for each in branches]
        if any(isinstance(each, list) for each in parsed):
            raise _invalid(where, "a union cannot contain a union")
        _check_unique([self.describe(each) for each in parsed], "the union branch", where)
        return parsed

    def _define(self, node: dict[str, Any], namespace: str, where: str) -> AvroType:
        kind = "record" if node["type"] == "error" else node["type"]
        given, own_namespace = node.get("name"), node.get("namespace")
        if not isinstance(given, str) or not isinstance(own_namespace, str | None):
            raise _invalid(where, f'the {kind} needs a "name", and it and the "namespace" must be strings')
        name = _qualify(given, namespace if own_namespace is None else own_namespace)
        namespace, _, simple = name.rpartition(".")
        where = where or simple
        if self._is_strict:
            self._claim_name(name, where)
        if name in PRIMITIVES:
            raise _invalid(where, f"{name} is a primitive type, so it cannot name a {kind}")
        defined = {key: value for key, value in node.items() if key not in {"namespace", "aliases"}}
        defined |= {"type": kind, "name": name}
        if aliases := _aliases(node, where):
            defined["aliases"] = sorted({_qualify(each, namespace) for each in aliases})
        earlier, self.named[name] = self.named.get(name), defined
        if kind == "record":
            defined["fields"] = self._fields(node.get("fields"), namespace, where)
        elif kind == "enum":
            self._check_enum(node, where)
        elif type(node.get("size")) is not int or node["size"] < 0:
            raise _invalid(where, 'the fixed type needs a "size" of at least 0')
        if earlier is None:
            return defined
        if earlier != defined:
            raise _invalid(where, f"the type {name} is defined twice")
        self.named[name] = earlier
        return name

    def _fields(self, fields: object, namespace: str, where: str) -> list[dict[str, Any]]:
        if not isinstance(fields, list):
            raise _invalid(where, 'the record needs a list of "fields"')
        parsed = []
        for index, field in enumerate(fields):
            if not isinstance(field, dict) or not isinstance(field.get("name"), str):
                raise _invalid(where, f'field number {index + 1} needs a "name"')
            inner = f"{where}.{field['name']}"
            self._check_name(field["name"], inner)
            if "type" not in field:
                raise _invalid(inner, 'the field needs a "type"')
            if str(field.get("order", "ignore")).lower() not in {"ascending", "descending", "ignore"}:
                raise _invalid(inner, 'the "order" must be ascending, descending or ignore')
            each = {key: value for key, value in field.items() if key != "aliases" and (key, value) != _ASCENDING}
            each["type"] = self._parse(field["type"], namespace, inner)
            if aliases := _aliases(field, inner):
                each["aliases"] = sorted(set(aliases))
            if self._is_strict and "default" in each:
                self._defaults.append((inner, each))
            parsed.append(each)
        _check_unique([each["name"] for each in parsed], "the field", where)
        return parsed

    def _check_enum(self, node: dict[str, Any], where: str) -> None:
        symbols = node.get("symbols")
        if not isinstance(symbols, list) or not all(isinstance(each, str) for each in symbols):
            raise _invalid(where, 'the enum needs a list of "symbols"')
        for each in symbols:
            self._check_name(each, where)
        _check_unique(symbols, "the symbol", where)
        if "default" in node and node["default"] not in symbols:
            raise _invalid(where, "the enum's default is not one of its symbols")

    def _claim_name(self, name: str, where: str) -> None:
        """Check the full name of a type that the schema itself defines."""
        *namespace, simple = name.split(".")
        self._check_name(simple, where)
        if not all(map(_NAMESPACE_PART.fullmatch, namespace)):
            raise _invalid(where, f'the namespace of "{name}" may have only letters, digits, _ and - between its dots')
        if name in self._own_names:
            raise _invalid(where, f"the type {name} is defined twice; write only its name the second time")
        self._own_names.add(name)

    def _check_name(self, name: str, where: str) -> None:
        if self._is_strict and not _NAME.fullmatch(name):
            raise _invalid(where, f'"{name}" is not a name of letters, digits and _ that starts with a letter or _')

    def _fits(self, value: Any, node: AvroType) -> bool:  # noqa: ANN401  any JSON value
        node = self.resolve(node)
        if isinstance(node, list):
            return any(self._fits(value, each) for each in node)
        match node["type"]:
            case "null":
                return value is None
            case "boolean":
                return isinstance(value, bool)
            case "int" | "long" as kind:
                return type(value) is int and -(2 ** _INTEGER_BITS[kind]) <= value < 2 ** _INTEGER_BITS[kind]
            case "float" | "double":
                return type(value) in {int, float, Decimal} or value in ("NaN", "Infinity", "-Infinity")
            case "enum":
                return value in node["symbols"]
            case "array":
                return isinstance(value, list) and all(self._fits(each, node["items"]) for each in value)
            case "map":
                return isinstance(value, dict) and all(self._fits(each, node["values"]) for each in value.values())
            case "record":
                return isinstance(value, dict) and all(
                    self._fits(value[each["name"]], each["type"]) if each["name"] in value else "default" in each
                    for each in node["fields"]
                )
            case _:
                return isinstance(value, str)


_ASCENDING: Final = ("order", "ascending")


def _qualify(name: str, namespace: str) -> str:
    return name.removeprefix(".") if "." in name or not namespace else f"{namespace}.{name}"


def _aliases(node: dict[str, Any], where: str) -> list[str]:
    aliases = node.get("aliases", [])
    if not isinstance(aliases, list) or not all(isinstance(each, str) for each in aliases):
        raise _invalid(where, 'the "aliases" must be a list of names')
    return aliases


def _check_unique(names: list[str], noun: str, where: str) -> None:
    seen = set()
    for name in names:
        if name in seen:
            raise _invalid(where, f"{noun} {name} occurs twice")
        seen.add(name)


def _invalid(where: str, reason: str) -> RejectedError:
    return invalid_schema(f"{where}: {reason}" if where else reason)
