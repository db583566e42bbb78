"""Checks a value against a JSON Schema before it is written."""

import json
import re
from collections.abc import Iterable
from datetime import datetime
from typing import Final

from jsonschema import FormatChecker, ValidationError

from exactlog.core.schemas.state import Source
from exactlog.schemas.checks import json_documents

_REASON_LENGTH_MAX: Final = 300


def _is_date_time(value: object) -> bool:
    """Unlike RFC 3339, allow a time without a zone, because pydantic writes those."""
    return not isinstance(value, str) or bool(datetime.fromisoformat(value.upper()))


_FORMATS: Final = FormatChecker(["uuid", "date"])
_FORMATS.checks("date-time", raises=ValueError)(_is_date_time)


def validate(source: Source, value: bytes) -> list[str]:
    """Return the first reason why a schema rejects a JSON value, or nothing if it accepts the value."""
    try:
        error = next(json_documents.load(source).errors(json.loads(value), _FORMATS), None)
    except (re.error, TypeError, ValueError, ArithmeticError, RecursionError) as failure:
        return [f"a pattern, a number or the depth of the value cannot be evaluated: {failure}"]
    if error is None:
        return []
    while error.context:
        error = _closest_branch(error.context)[0]
    message = error.message[-_REASON_LENGTH_MAX:]  # it starts with the value, which may be long
    if error.absolute_path:
        return [f"field {'.'.join(map(str, error.absolute_path))}: {message}"]
    return [message]


def _closest_branch(errors: Iterable[ValidationError]) -> list[ValidationError]:
    """Return the errors of the union's branch that the value was most likely meant for."""
    branches: dict[object, list[ValidationError]] = {}
    for error in errors:
        index = next(iter(error.relative_schema_path), None)  # The branch `false` has no path.
        branches.setdefault(index, []).append(error)
    return min(branches.values(), key=_distance)


def _distance(errors: list[ValidationError]) -> tuple[bool, bool, int]:
    has_other_type = any(each.validator == "type" and not each.relative_path for each in errors)
    has_other_tag = any(each.validator == "const" and len(each.relative_path) == 1 for each in errors)
    return has_other_type, has_other_tag, len(errors)
