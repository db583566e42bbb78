"""Reads and prints the JSON of Avro schemas and JSON Schemas."""

import json
from decimal import Decimal, InvalidOperation
from fractions import Fraction
from typing import Any, Final, NoReturn

from exactlog.core.schemas.limits import SCHEMA_DEPTH_MAX
from exactlog.core.schemas.rejections import RejectedError, invalid_schema, too_large

_EXPONENT_MAX: Final = 1_000


def load(text: str) -> Any:  # noqa: ANN401  any JSON value
    """Parse a schema's text, or raise `RejectedError`."""
    try:
        document = json.loads(text.removeprefix("\ufeff"), parse_constant=_reject_number, parse_float=_exact)
    except RecursionError:
        raise _too_deep() from None
    except ValueError as error:
        hint = " For Protobuf, set schemaType to PROTOBUF." if "message " in text and "syntax" in text else ""
        raise invalid_schema(f"it is not valid JSON: {error}.{hint}") from error
    level = [document]
    for _ in range(SCHEMA_DEPTH_MAX + 1):
        containers = [each for each in level if isinstance(each, dict | list)]
        if not containers:
            return document
        level = [item for each in containers for item in (each.values() if isinstance(each, dict) else each)]
    raise _too_deep()


def compact(document: object) -> str:
    """Print a value for a message."""
    text = json.dumps(document, separators=(",", ":"), ensure_ascii=False, default=str)
    return text.encode(errors="backslashreplace").decode()  # half a surrogate pair becomes its JSON escape again


def canonical(document: object) -> bytes:
    return json.dumps(document, separators=(",", ":"), sort_keys=True, default=_exact_form).encode()


def _exact(text: str) -> float | Decimal:
    """Return a float if that prints as the same number, and otherwise keep all digits."""
    try:
        number = Decimal(text)
    except InvalidOperation:
        _reject_number(text)
    if abs(number.adjusted()) > _EXPONENT_MAX or len(text) > _EXPONENT_MAX:
        _reject_number(text)
    return float(text) if Decimal(repr(float(text))) == number else number


def _exact_form(number: Decimal) -> dict[str, str]:
    return {"\0number": str(Fraction(number))}


def _reject_number(text: str) -> NoReturn:
    raise ValueError(f"the number {text[:50]} is out of range")


def _too_deep() -> RejectedError:
    return too_large(f"its JSON is nested more than {SCHEMA_DEPTH_MAX} levels deep")
