"""Writes the record header `exactlog.types`, which declares the types that a JSON value cannot show.

docs/formats/types_header_format.md describes it.
"""

import re
from collections.abc import Mapping
from datetime import date, datetime
from decimal import Decimal
from itertools import chain
from types import NoneType
from typing import Any, Final

import msgspec

from exactlog.core.codec.json_values import contents

# ruff: noqa: ANN401  any value of the user

HEADER_NAME: Final = "exactlog.types"
FORMAT_VERSION: Final = 1

NUMERALS: Final = bytes.maketrans(b"-123456789", b"0" * 10)
"""A decimal or a time begins with a numeral. Most JSON has no such text, and this finds that faster than a pattern."""

_NUMERIC_TEXT: Final = re.compile(rb'"-?[0-9][-+.:0-9ETZ]*"')
_DIGITS_MAX: Final = 38
_WHOLE_DIGITS: Final = 18
_SCALE_MIN: Final = 2
"""Usual amounts all get one type, because a stream stops at a value that needs a wider one."""
_CONTAINERS: Final = frozenset({dict, list, tuple})
_EVIDENT: Final = frozenset({str, bool, int, float, NoneType})
_DECLARED: Final = (Decimal, datetime, date)
_SCALARS: Final = _EVIDENT.union(_DECLARED)


def declare(types: Mapping[str, object]) -> bytes | None:
    """Encode types. Return None if there are none."""
    return msgspec.json.encode({"v": FORMAT_VERSION, "fields": types}) if types else None


def declaration_of(value: object, content: bytes) -> bytes | None:
    """Declare the fields of an object that hold decimals, dates or times, which its JSON has as text."""
    fields = value if type(value) is dict and _SCALARS.issuperset(map(type, value.values())) else None
    if fields is None and _NUMERIC_TEXT.search(content):
        fields = contents(value, _DECLARED)
    if type(fields) is not dict or _EVIDENT.issuperset(map(type, fields.values())):
        return None
    if type(sent := msgspec.json.decode(content)) is not dict:
        return None
    types = {}
    for name, each in fields.items():
        if type(each) not in _EVIDENT and (declared := _type_of(each, sent.get(name))):
            types[name] = declared
    return declare(types)


def _type_of(value: Any, sent: Any) -> object:
    """Return a value's type, or None if inference can find it. A model may have serialized it in its own way."""
    kind = type(value)
    if type(sent) is not str:
        return _common_type([value], [sent]) if kind in _CONTAINERS else None
    if kind is Decimal:
        return _decimal_type(value)
    if kind is date:
        return "date" if sent == value.isoformat() else None
    if kind is datetime and sent.startswith(date.isoformat(value)):
        return "timestamp_ntz" if value.utcoffset() is None else "timestamp"
    return None


def _common_type(values: list[Any], sent: list[Any]) -> object:
    """Like `_type_of`, for the items of an array, or for one member of each of them."""
    if NoneType in (kinds := set(map(type, values))):
        sent = [json for value, json in zip(values, sent, strict=False) if value is not None]
        values = [each for each in values if each is not None]
    kinds, sent_kinds = kinds - {NoneType}, set(map(type, sent))
    if kinds == sent_kinds == {dict}:
        names = {name: None for value in values for name, each in value.items() if type(each) not in _EVIDENT}
        members = {
            name: _common_type([each.get(name) for each in values], [each.get(name) for each in sent]) for name in names
        }
        return {name: declared for name, declared in members.items() if declared} or None
    if kinds <= {list, tuple} and sent_kinds == {list}:
        items = _common_type([*chain.from_iterable(values)], [*chain.from_iterable(sent)])
        return [items] if items else None
    if sent_kinds != {str}:
        return None
    types = {_decimal_type(*values)} if kinds == {Decimal} else set(map(_type_of, values, sent, strict=False))
    return types.pop() if len(types) == 1 else None


def _decimal_type(*numbers: Decimal) -> str | None:
    whole, scale = 0, _SCALE_MIN
    for each in numbers:
        _, digits, exponent = each.as_tuple()
        if not isinstance(exponent, int):  # NaN or infinity
            return None
        whole, scale = max(whole, len(digits) + exponent), max(scale, -exponent)
    if whole + scale > _DIGITS_MAX:
        return None
    return f"decimal({min(max(whole, _WHOLE_DIGITS) + scale, _DIGITS_MAX)},{scale})"
