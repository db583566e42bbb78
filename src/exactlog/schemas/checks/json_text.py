"""Reads and prints the JSON of Avro schemas and JSON Schemas."""

import json
import math
from typing import Any, NoReturn

from exactlog.core.schemas.limits import SCHEMA_DEPTH_MAX
from exactlog.core.schemas.rejections import RejectedError, invalid_schema, too_large


def load(text: str) -> Any:  # noqa: ANN401  any JSON value
    """Parse a schema's text, or raise `RejectedError`."""
    try:
        document = json.loads(text.removeprefix("\ufeff"), parse_constant=_reject_number, parse_float=_finite)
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
    """Print JSON without whitespace, in the document's own order."""
    text = json.dumps(document, separators=(",", ":"), ensure_ascii=False)
    return text.encode(errors="backslashreplace").decode()  # half a surrogate pair becomes its JSON escape again


def canonical(document: object) -> bytes:
    return json.dumps(document, separators=(",", ":"), sort_keys=True).encode()


def _finite(text: str) -> float:
    number = float(text)
    return number if math.isfinite(number) else _reject_number(text)


def _reject_number(text: str) -> NoReturn:
    raise ValueError(f"{text} is not a finite number")


def _too_deep() -> RejectedError:
    return too_large(f"its JSON is nested more than {SCHEMA_DEPTH_MAX} levels deep")
