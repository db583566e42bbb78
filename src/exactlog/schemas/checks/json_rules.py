"""Parses JSON Schemas, and decides whether a reader accepts every value that a writer allows.

The writer is a list of parts that all hold: a schema, the target of its `$ref`, and the members of its `allOf`. The
check splits the writer by its alternatives and its types, and then requires that some part implies each keyword of the
reader. A keyword without a rule must be the same on both sides, so an unknown change is incompatible.

As in Confluent's registry, the reader's `oneOf` counts as `anyOf`, so a branch can be added.
"""

import re
from collections.abc import Iterator, Sequence
from decimal import Decimal
from fractions import Fraction
from typing import Any, Final, NamedTuple

from exactlog.core.schemas.json_layout import minified
from exactlog.core.schemas.limits import MESSAGES_MAX
from exactlog.core.schemas.state import Source
from exactlog.schemas.checks import json_documents, json_text
from exactlog.schemas.checks.json_documents import Node
from exactlog.schemas.checks.roles import Roles

_TYPES: Final = ("null", "boolean", "integer", "number", "string", "array", "object")
"""Here `number` stands for the numbers that are not integers."""
_SIZES: Final = {
    "string": ("minLength", "maxLength"),
    "array": ("minItems", "maxItems"),
    "object": ("minProperties", "maxProperties"),
}
_OPAQUE: Final = {
    None: (("not",), ("if", "then", "else"), ("$dynamicRef",), ("$recursiveRef",)),
    "string": (("pattern",), ("format",), ("contentEncoding",), ("contentMediaType",)),
    "array": (("contains", "minContains", "maxContains"),),
    "object": (("propertyNames",), ("dependencies",), ("dependentRequired",), ("dependentSchemas",)),
}
"""Groups of keywords that the reader may drop, but not add or change, by the type that they restrict."""
_ANNOTATIONS: Final = frozenset({"title", "description", "examples", "default", "$comment", "deprecated"})
_ANYTHING: Final = Node(content=True, resolver=None, dialect=None)


class _Writer(NamedTuple):
    """The values of some `types` that match all `parts`. `chosen` names the alternatives that are already split."""

    parts: tuple[Node, ...]
    types: tuple[str, ...] = _TYPES
    chosen: frozenset[tuple[int, str]] = frozenset()

    def values(self, keyword: str) -> list[Any]:
        return [each.content[keyword] for each in self.parts if keyword in each.content]


def parse(source: Source, *, is_strict: bool) -> tuple[str, bytes]:
    """Return the text to store, and a canonical form."""
    if is_strict:  # it is slow, and the first registration after a startup needs the form of every stored schema
        json_documents.check_references(json_documents.load(source))
    return minified(source.schema.text), json_text.canonical(json_text.load(source.schema.text))


def compare(reader: Source, writer: Source, roles: Roles) -> list[str]:
    """Return the reasons why `reader` rejects a value that `writer` allows."""
    return _Inclusion(roles).check(json_documents.load(reader), [json_documents.load(writer)], "$")


class _Inclusion:
    def __init__(self, roles: Roles) -> None:
        self._roles = roles
        self._proven: dict[object, None] = {}
        self._refuted: dict[object, list[str]] = {}  # the problems, without the path with which each starts

    def check(self, reader: Node, writers: Sequence[Node], where: str, known: _Writer | None = None) -> list[str]:
        """Check the values that match all of `writers`, and `known` if it is given."""
        known = known or _Writer(())
        parts = _flatten([*known.parts, *writers])
        if parts is None:
            return []
        writer = known._replace(parts=parts)
        key = id(reader.content), tuple(id(each.content) for each in parts), writer.types, writer.chosen
        if key in self._proven:
            return []
        if key in self._refuted:
            return [where + each for each in self._refuted[key]]
        count = len(self._proven)
        self._proven[key] = None  # assumed while it is being checked, because a schema may contain itself
        problems = list(dict.fromkeys(self._split(reader, writer, where)))[:MESSAGES_MAX]
        while problems and len(self._proven) > count:  # the later results may rest on that assumption
            self._proven.popitem()
        if problems:  # an assumption can only hide a problem, so this result is final
            self._refuted[key] = [each.removeprefix(where) for each in problems]
        return problems

    def _split(self, reader: Node, writer: _Writer, where: str) -> list[str]:
        if any(_is_same(reader, each, set()) for each in writer.parts):
            return []
        for part in writer.parts:
            for keyword in ("anyOf", "oneOf"):
                if keyword in part.content and (choice := (id(part.content), keyword)) not in writer.chosen:
                    rest = writer._replace(chosen=writer.chosen | {choice})
                    return [each for one in part.subschemas(keyword) for each in self.check(reader, [one], where, rest)]
        if listed := writer.values("enum") or [[each] for each in writer.values("const")]:
            return self._check_values(reader, writer, listed[0], where)
        readers = _flatten([reader])
        if readers is None:
            return [f"{where} is allowed by the {self._roles.writer} schema, but not by the {self._roles.reader} one"]
        types = [each for each in writer.types if all(_has_type(part, each) for part in writer.parts)]
        if lost := [each for each in types if not all(_has_type(part, each) for part in readers)]:
            return [self._narrowed(where, f"does not allow the type {' or '.join(lost)}")]
        return [
            problem
            for kind in types
            for part in readers
            for problem in self._check_type(part, writer._replace(types=(kind,)), where)
        ]

    def _check_values(self, reader: Node, writer: _Writer, values: list[Any], where: str) -> list[str]:
        try:
            allowed = [each for each in values if _type_of(each) in writer.types]
            lost = [each for each in allowed if all(p.accepts(each) for p in writer.parts) and not reader.accepts(each)]
        except re.error, TypeError, ArithmeticError:
            return [self._narrowed(where, "has changed, and has a pattern or a number that cannot be evaluated")]
        return [self._narrowed(where, f"does not allow {json_text.compact(lost)[1:-1]}")] if lost else []

    def _check_type(self, reader: Node, writer: _Writer, where: str) -> Iterator[str]:
        """Check the keywords of one part of the reader for the writer's values of one type."""
        content, (kind,) = reader.content, writer.types
        for keyword in ("anyOf", "oneOf"):
            if keyword in content:
                yield from self._check_alternatives(list(reader.subschemas(keyword)), writer, where)
        if "enum" in content or "const" in content:
            finite: dict[str, list[Any]] = {"null": [None], "boolean": [False, True]}
            if kind in finite:
                yield from self._check_values(reader, writer, finite[kind], where)
            else:
                yield self._narrowed(where, "allows only listed values")
        for group in (*_OPAQUE[None], *_OPAQUE.get(kind, ())):
            if group[0] in content and not any(_has_same(reader, each, group, set()) for each in writer.parts):
                yield self._narrowed(where, f"has a new or different `{group[0]}`")
        if (keyword := {"object": "unevaluatedProperties", "array": "unevaluatedItems"}.get(kind, "")) in content:
            yield from [self._narrowed(where, f"has changed beside `{keyword}`")] * (content[keyword] is not True)
        yield from (self._narrowed(where, f"has a stricter `{each}`") for each in _stricter_bounds(content, writer))
        if kind == "object":
            yield from self._check_object(reader, writer, where)
        elif kind == "array":
            yield from self._check_array(reader, writer, where)

    def _check_alternatives(self, branches: Sequence[Node], writer: _Writer, where: str) -> list[str]:
        """Return nothing if some branch accepts the writer, and otherwise the problems of the closest branch."""
        ranked = sorted(branches, key=lambda each: _likeness(each, writer), reverse=True)
        problems = self.check(ranked[0], [], where, writer)
        others = (each for each in ranked[1:] if _likeness(each, writer).has_tags)
        if problems and all(self.check(each, [], where, writer) for each in others):
            return problems
        return []

    def _check_object(self, reader: Node, writer: _Writer, where: str) -> Iterator[str]:
        content, roles = reader.content, self._roles
        required = {name for names in writer.values("required") for name in names}
        for name in content.get("required", ()):
            if name not in required:
                yield f"{where}.{name} is required by the {roles.reader} schema, but not by the {roles.writer} one"
        written = dict.fromkeys(name for names in writer.values("properties") for name in names)
        is_trusted = roles.is_lenient and _is_open_model(writer)
        added = {} if is_trusted else content.get("properties", {})
        for name in {**written, **added}:
            inner = f"{where}.{name}"
            writers = [each for part in writer.parts for each in _of_property(part, name, if_unknown=False)]
            readers = _of_property(reader, name, if_unknown=True)
            problems = [problem for each in readers for problem in self.check(each, writers, inner)]
            if problems and name not in written:
                advice = "; to allow that, set compatibilityPolicy to LENIENT" if _is_open_model(writer) else ""
                yield (
                    f"{inner} is only in the {roles.reader} schema, but the {roles.writer} one allows additional "
                    f"properties, so its data may have any value there{advice}"
                )
            elif problems and name not in content.get("properties", {}):
                yield f"{inner} is only in the {roles.writer} schema, and the {roles.reader} one does not allow it"
            else:
                yield from problems
        if not is_trusted:
            yield from self._check_other_properties(reader, writer, f"{where}.*")

    def _check_other_properties(self, reader: Node, writer: _Writer, where: str) -> list[str]:
        """Check the properties that neither side names. One part of the writer must restrict them enough."""
        patterns = reader.content.get("patternProperties", {})
        results = []
        for part in writer.parts or (_ANYTHING._replace(content={}),):
            own = part.content.get("patternProperties", {})
            rest = part.inner(part.content.get("additionalProperties", True))
            others = [rest, *(part.inner(each) for pattern, each in own.items() if pattern not in patterns)]
            pairs = [(reader.inner(reader.content.get("additionalProperties", True)), each) for each in others]
            for pattern, schema in patterns.items():
                # A pattern that only the reader has can overlap with any of the writer's.
                sources = [own[pattern]] if pattern in own else [rest.content, *own.values()]
                pairs += [(reader.inner(schema), part.inner(each)) for each in sources]
            results.append([problem for one, other in pairs for problem in self.check(one, [other], where)])
        return min(results, key=len)

    def _check_array(self, reader: Node, writer: _Writer, where: str) -> Iterator[str]:
        if reader.content.get("uniqueItems") and not any(writer.values("uniqueItems")):
            yield self._narrowed(where, "has a stricter `uniqueItems`")
        own, written = _items(reader), [_items(each) for each in writer.parts]
        count = max(len(each) for each in (own, *written))
        for index in range(min([count, *map(int, writer.values("maxItems"))])):
            writers = [each[min(index, len(each) - 1)] for each in written]
            yield from self.check(own[min(index, len(own) - 1)], writers, f"{where}[{index if count > 1 else ''}]")

    def _narrowed(self, where: str, change: str) -> str:
        return f"{where} {change} in the {self._roles.reader} schema, unlike in the {self._roles.writer} one"


class _Likeness(NamedTuple):
    """How well a branch of the reader's union pairs with the writer. The closest branch compares as the greatest.

    Attributes:
        has_tags: whether the branch allows the writer's constant properties. If not, it cannot accept the writer.
    """

    has_type: bool
    has_tags: bool
    has_title: bool
    shared_properties: int


def _likeness(branch: Node, writer: _Writer) -> _Likeness:
    reader = _Writer(_flatten([branch]) or ())
    own = _properties(reader)
    written = _properties(writer)
    shared = own.keys() & written.keys()
    return _Likeness(
        has_type=all(_has_type(part, writer.types[0]) for part in reader.parts),
        has_tags=writer.types != ("object",) or not any(_are_disjoint(own[name], written[name]) for name in shared),
        has_title=any(title in writer.values("title") for title in reader.values("title")),
        shared_properties=len(shared),
    )


def _properties(schema: _Writer) -> dict[str, object]:
    return {name: each for properties in schema.values("properties") for name, each in properties.items()}


def _are_disjoint(one: object, other: object) -> bool:
    """Return whether two schemas are different constants."""
    match one, other:
        case ({"const": left} | {"enum": [left]}, {"const": right} | {"enum": [right]}):
            return bool(left != right)
        case _:
            return False


def _is_open_model(writer: _Writer) -> bool:
    """Return whether an object names its properties and says nothing about others, unlike a map."""
    is_open = all(each in (True, {}) for each in writer.values("additionalProperties"))
    return is_open and bool(writer.values("properties")) and not writer.values("patternProperties")


def _flatten(nodes: Sequence[Node]) -> tuple[Node, ...] | None:
    """Return the objects that a value must all match, or None if no value can."""
    parts: dict[int, Node] = {}
    pending, seen = list(nodes)[::-1], set()
    while pending:
        node = pending.pop()
        if node.content is False:
            return None
        if node.content is True or id(node.content) in seen:
            continue
        seen.add(id(node.content))
        if "$ref" in node.content:
            pending.append(node.target())
        if not node.is_only_reference:
            parts[id(node.content)] = node
            pending += node.subschemas("allOf") if "allOf" in node.content else ()
    return tuple(parts.values())


def _is_same(one: Node, other: Node, assumed: set[tuple[int, int]]) -> bool:
    """Return whether two schemas are equal, including all that they refer to."""
    if not isinstance(one.content, dict) or not isinstance(other.content, dict):
        return one.content is other.content
    pair = id(one.content), id(other.content)
    if pair in assumed:
        return True
    assumed.add(pair)
    keywords = tuple((one.content.keys() | other.content.keys()) - _ANNOTATIONS)
    return one.is_only_reference == other.is_only_reference and _has_same(one, other, keywords, assumed)


def _has_same(one: Node, other: Node, keywords: Sequence[str], assumed: set[tuple[int, int]]) -> bool:
    def text(node: Node) -> bytes:  # unlike Python's values, JSON distinguishes 1 from true
        return json_text.canonical({each: node.content[each] for each in keywords if each in node.content})

    if text(one) != text(other):
        return False
    present = [each for each in keywords if each in one.content]
    pairs = [pair for each in present for pair in zip(one.subschemas(each), other.subschemas(each), strict=True)]
    pairs += [(one.target(), other.target())] if "$ref" in present else []
    return all(_is_same(left, right, assumed) for left, right in pairs)


def _has_type(node: Node, kind: str) -> bool:
    given = node.content.get("type", _TYPES) if isinstance(node.content, dict) else _TYPES
    names = [given] if isinstance(given, str) else given
    return kind in names or (kind == "integer" and "number" in names)


def _type_of(value: object) -> str:
    if isinstance(value, float | Decimal):
        return "integer" if value == int(value) else "number"
    return {bool: "boolean", int: "integer", str: "string", list: "array", dict: "object"}.get(type(value), "null")


def _stricter_bounds(reader: dict[str, Any], writer: _Writer) -> Iterator[str]:
    (kind,) = writer.types
    if kind in _SIZES:
        least, most = _SIZES[kind]
        if reader.get(least, 0) > max(writer.values(least), default=0):
            yield least
        if most in reader and not any(each <= reader[most] for each in writer.values(most)):
            yield most
    elif kind in {"integer", "number"}:
        for keyword, sign in (("minimum", 1), ("maximum", -1)):
            if _bound(reader, keyword, sign) > max(
                (_bound(p.content, keyword, sign) for p in writer.parts), default=()
            ):
                yield keyword
        steps = [*writer.values("multipleOf"), *[1] * (kind == "integer")]
        if "multipleOf" in reader and all(Fraction(str(each)) % Fraction(str(reader["multipleOf"])) for each in steps):
            yield "multipleOf"


def _bound(content: dict[str, Any], keyword: str, sign: int) -> tuple[Fraction | bool, ...]:
    """Return a lower or upper bound in a form that is greater if it is stricter. It is empty without a bound."""
    exclusive = content.get(f"exclusive{keyword.title()}", False)  # a flag in draft 4, and later a number
    bounds = [] if isinstance(exclusive, bool) else [(sign * Fraction(str(exclusive)), True)]
    return max(
        bounds + ([(sign * Fraction(str(content[keyword])), exclusive is True)] if keyword in content else []),
        default=(),
    )


def _of_property(node: Node, name: str, *, if_unknown: bool) -> list[Node]:
    """Return the schemas that apply to a property. A pattern that Python cannot evaluate counts as `if_unknown`."""
    content = node.content
    found = [content["properties"][name]] if name in content.get("properties", {}) else []
    for pattern, schema in content.get("patternProperties", {}).items():
        try:
            found += [schema] if re.search(pattern, name) else []
        except re.error:
            found += [schema, content.get("additionalProperties", True)] if if_unknown else [True]
    return [node.inner(each) for each in found or [content.get("additionalProperties", True)]]


def _items(node: Node) -> list[Node]:
    """Return the schemas of an array's first items, followed by the schema of all others."""
    content = node.content
    items = content.get("items", True)
    if isinstance(items, list):
        return [node.inner(each) for each in (*items, content.get("additionalItems", True))]
    first = content.get("prefixItems", ()) if "prefixItems" in node.dialect.VALIDATORS else ()
    return [node.inner(each) for each in (*first, items)]
