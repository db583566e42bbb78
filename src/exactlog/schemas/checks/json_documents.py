"""Validates a JSON Schema, and resolves its `$ref`s among the schema and its references. Nothing is ever fetched."""

from collections.abc import Iterator
from contextlib import suppress
from functools import lru_cache
from typing import Any, Final, NamedTuple
from urllib.parse import urljoin

from jsonschema import (
    Draft3Validator,
    Draft4Validator,
    Draft6Validator,
    Draft7Validator,
    Draft202012Validator,
    FormatChecker,
    SchemaError,
    ValidationError,
)
from jsonschema.validators import validator_for
from referencing import Registry, Resource
from referencing.exceptions import InvalidAnchor, NoSuchAnchor, PointerToNowhere, Unresolvable
from referencing.jsonschema import specification_with

from exactlog.core.schemas.rejections import invalid_schema
from exactlog.core.schemas.state import Source
from exactlog.schemas.checks import json_text

_OLD_DIALECTS: Final = (Draft4Validator, Draft6Validator, Draft7Validator)
_SCHEMAS: Final = frozenset(
    {
        *("additionalItems", "additionalProperties", "allOf", "anyOf", "contains", "else", "if", "items", "not"),
        *("oneOf", "prefixItems", "propertyNames", "then", "unevaluatedItems", "unevaluatedProperties"),
    }
)
"""The keywords whose value is a schema or a list of schemas."""
_MAPS: Final = frozenset(
    {"$defs", "definitions", "dependencies", "dependentSchemas", "patternProperties", "properties"}
)


class Node(NamedTuple):
    """A schema or subschema, with the resolver of its `$ref`s and the validator class of its draft."""

    content: Any
    resolver: Any
    dialect: Any

    def inner(self, content: object) -> Node:
        """Return the node of a direct subschema."""
        if not isinstance(content, dict):
            return Node(content, self.resolver, self.dialect)
        dialect = _dialect_of(content, self.dialect)
        return Node(content, self.resolver.in_subresource(_resource(content, dialect)), dialect)

    def target(self) -> Node:
        """Return the node that this one's `$ref` names, or raise `RejectedError`."""
        try:
            found = self.resolver.lookup(self.content["$ref"])
        except (PointerToNowhere, NoSuchAnchor, InvalidAnchor) as error:
            raise invalid_schema(f"the $ref {self.content['$ref']} names a part that does not exist") from error
        except (Unresolvable, ValueError, TypeError, AttributeError) as error:
            reason = "add it to `references` under that name, because the registry fetches no URL and reads no file"
            raise invalid_schema(f"the $ref {self.content['$ref']} is unknown; {reason}") from error
        if not isinstance(found.contents, dict | bool):
            raise invalid_schema(f"the $ref {self.content['$ref']} does not point to a schema")
        return Node(found.contents, found.resolver, _dialect_of(found.resolver.lookup("#").contents, self.dialect))

    def subschemas(self, keyword: str) -> Iterator[Node]:
        """Yield the schemas in a keyword's value, in an order that does not depend on the order of an object's keys."""
        value = self.content[keyword]
        if keyword in _MAPS and isinstance(value, dict):
            found = [value[name] for name in sorted(value)]
        else:
            found = (value if isinstance(value, list) else [value]) if keyword in _SCHEMAS else []
        return (self.inner(each) for each in found if isinstance(each, dict | bool))

    def errors(self, value: object, formats: FormatChecker | None = None) -> Iterator[ValidationError]:
        validator = self.dialect(self.content, registry=Registry(), format_checker=formats)
        yield from validator.descend(value, self.content, resolver=self.resolver)

    def accepts(self, value: object) -> bool:
        return next(self.errors(value), None) is None

    @property
    def is_only_reference(self) -> bool:
        """Whether it has a `$ref`, and its draft ignores the keywords beside that."""
        return "$ref" in self.content and self.dialect in _OLD_DIALECTS


@lru_cache(maxsize=8)
def load(source: Source) -> Node:
    """Return the root of a schema, or raise `RejectedError`."""
    content = json_text.load(source.schema.text)
    if not isinstance(content, dict | bool):
        raise invalid_schema("a JSON Schema must be an object or a boolean")
    dialect = _dialect_of(content, None) or _implied_dialect(content, source.schema.text)
    _check_keywords(content, dialect)
    root = _resource(content, dialect)
    base = root.id() or ""
    imports = [(name, json_text.load(each.text)) for name, each in source.imports]
    resources = [(name, _resource(each, _dialect_of(each, Draft7Validator))) for name, each in imports]
    try:
        # A relative name is also known below each `$id`, because that is where a `$ref` with the name points.
        bases = dict.fromkeys([*(each.id() or name for name, each in resources), base, ""])
        named = [(urljoin(each, name), resource) for each in bases for name, resource in resources]
        registry: Registry[Any] = Registry().with_resources([*named, (base, root)]).crawl()
    except (ValueError, AttributeError, TypeError) as error:
        raise invalid_schema(f"an $id or the name of a reference is not a valid URI: {error}") from error
    return Node(content, registry.resolver(base), dialect)


def check_references(node: Node) -> None:
    """Raise `RejectedError` if a `$ref` in the schema points to nothing."""
    if isinstance(node.content, dict):
        if "$ref" in node.content:
            node.target()
        for keyword in node.content:
            for each in node.subschemas(keyword):
                check_references(each)


def _check_keywords(content: Any, dialect: Any) -> None:  # noqa: ANN401
    try:
        # Without a format checker, because Python's regular expressions reject some that JSON Schema allows.
        dialect.check_schema(content, format_checker=None)
    except SchemaError as error:
        cause = error
        while cause.context:  # the keyword has several forms, and the deepest error is that of the form that was meant
            cause = max(cause.context, key=lambda each: len(each.absolute_path))
        where = "/".join(map(str, ("#", *cause.absolute_path)))
        raise invalid_schema(f"{where}: {cause.message}") from error


def _implied_dialect(content: Any, text: str) -> Any:  # noqa: ANN401
    """Return the draft of a schema that names none. pydantic names none, and draft 7 would ignore its tuples."""
    if '"prefixItems"' in text:
        with suppress(SchemaError):
            Draft202012Validator.check_schema(content, format_checker=None)
            return Draft202012Validator
    return Draft7Validator


def _dialect_of(content: Any, default: Any) -> Any:  # noqa: ANN401
    uri = content.get("$schema") if isinstance(content, dict) else None
    if not isinstance(uri, str):
        return default
    for scheme in ("http", "https"):  # people mix them up
        try:
            found = validator_for({"$schema": f"{scheme}:{uri.partition(':')[2]}"}, default=default)
        except ValueError:
            break
        if found is not default and found is not Draft3Validator:
            return found
    return default


def _resource(content: Any, dialect: Any) -> Resource[Any]:  # noqa: ANN401
    return specification_with(dialect.ID_OF(dialect.META_SCHEMA)).create_resource(content)
