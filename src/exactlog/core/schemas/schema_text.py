"""A schema's text as people read and write it: its format, its layout, and its differences from another."""

import difflib
import json
from typing import Final

from exactlog.core.schemas.json_layout import indented
from exactlog.core.schemas.schemas_format import Schema, SchemaType

_AVRO_DEFINITIONS: Final = ("record", "error", "enum", "fixed", "map")
_JSON_KEYWORDS: Final = frozenset({"$schema", "$ref", "$id", "properties", "oneOf", "anyOf", "allOf"})
_CONTEXT_LINES: Final = 6


def detect_type(text: str) -> SchemaType | None:
    """Return a schema's format, or None if it could be Avro or JSON Schema. Raises `ValueError` for malformed JSON."""
    if not text.lstrip().startswith(("{", "[", '"')):
        return "PROTOBUF"
    try:
        document = json.loads(text)
    except RecursionError as error:
        raise ValueError("it is nested too deeply") from error
    if not isinstance(document, dict) or document.get("type") in _AVRO_DEFINITIONS:
        return "AVRO"
    if document.get("type") == "object" or not _JSON_KEYWORDS.isdisjoint(document):
        return "JSON"
    return None


def laid_out(schema: Schema) -> str:
    """Return a schema as a file would hold it."""
    if schema.type == "PROTOBUF":
        return schema.text.replace("\r\n", "\n").rstrip("\n")
    return indented(schema.text)


def differences(old: Schema, new: Schema) -> list[str]:
    """Return a unified diff of two schemas and their references, without the two lines that name files."""
    return list(difflib.unified_diff(_lines(old), _lines(new), lineterm="", n=_CONTEXT_LINES))[2:]


def _lines(schema: Schema) -> list[str]:
    references = [f"reference {each.name}={each.subject}:{each.version}" for each in schema.references]
    return references + laid_out(schema).split("\n")
