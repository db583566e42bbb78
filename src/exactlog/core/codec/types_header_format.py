"""Writes the record header `exactlog.types`, which declares the types that a JSON value cannot show.

docs/formats/types_header_format.md describes it.
"""

import re
from collections.abc import Mapping
from datetime import date, datetime
from decimal import Decimal
from typing import Any, Final

import msgspec

from exactlog.core.codec.json_values import contents

HEADER_NAME: Final = "exactlog.types"
FORMAT_VERSION: Final = 1

may_need_declaration: Final = re.compile(rb'"-?[0-9][-+.:0-9ETZ]*"').search
"""Searches JSON for text that may be a decimal or a time."""

_DIGITS_MAX: Final = 38
_WHOLE_DIGITS: Final = 18
_SCALE_MIN: Final = 2
"""Usual amounts all get one type, because a stream stops at a value that needs a wider one."""
_DAY_CHARACTERS: Final = len("2027-01-02")
_EVIDENT: Final = frozenset({str, bool, int, float})


def declare(types: Mapping[str, object]) -> bytes | None:
    """Encode types. Return None if there are none."""
    return msgspec.json.encode({"v": FORMAT_VERSION, "fields": types}) if types else None


def declaration_of(value: object, content: bytes) -> bytes | None:
    """Declare the fields of an object that hold decimals, dates or times, which its JSON has as text."""
    fields, sent = contents(value, (Decimal, datetime, date)), msgspec.json.decode(content)
    if type(fields) is not dict or type(sent) is not dict:
        return None
    found = {name: _type_of([each], [sent.get(name)]) for name, each in fields.items() if type(each) not in _EVIDENT}
    return declare({name: declared for name, declared in found.items() if declared})


def _type_of(values: list[Any], sent: list[Any]) -> object:
    """Return the type of some values, or None if inference can find it or they have none in common.

    `sent` has the JSON of each, because a model's serializer may have written something else.
    """
    pairs = [(value, json) for value, json in zip(values, sent, strict=False) if value is not None]
    kinds = {(type(value), type(json)) for value, json in pairs}
    if kinds == {(Decimal, str)}:
        return _decimal_type([value for value, _ in pairs])
    if kinds in ({(datetime, str)}, {(date, str)}):
        names = {_time_type(value, text) for value, text in pairs}
        return names.pop() if len(names) == 1 else None
    if kinds == {(dict, dict)}:
        members = {
            name: _type_of([value.get(name) for value, _ in pairs], [json.get(name) for _, json in pairs])
            for name in pairs[0][0]
        }
        return {name: declared for name, declared in members.items() if declared} or None
    if kinds and kinds <= {(list, list), (tuple, list)}:
        item = _type_of([each for value, _ in pairs for each in value], [each for _, json in pairs for each in json])
        return [item] if item else None
    return None


def _decimal_type(numbers: list[Decimal]) -> str | None:
    if not all(each.is_finite() for each in numbers):
        return None
    scale = max(_SCALE_MIN, *(-int(each.as_tuple().exponent) for each in numbers))
    whole = max(0, *(each.adjusted() + 1 for each in numbers))
    if whole + scale > _DIGITS_MAX:
        return None
    return f"decimal({min(max(whole, _WHOLE_DIGITS) + scale, _DIGITS_MAX)},{scale})"


def _time_type(value: date, text: str) -> str | None:
    if text[:_DAY_CHARACTERS] != date.isoformat(value):
        return None
    if not isinstance(value, datetime):
        return "date"
    return "timestamp_ntz" if value.utcoffset() is None else "timestamp"
