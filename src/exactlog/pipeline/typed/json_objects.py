"""Parses an array of JSON objects with Arrow's reader, with exactly one row for each value.

Arrow reads a stream of documents, so a value that is empty, cut short or followed by a second object could shift all
later rows. Only values that start with `{` and end with `}` are passed to it, joined by newlines. No JSON document
contains `}`, a newline and `{` in a row, so a successful parse has a boundary between any two values. Each value then
gives at least one row, and equal counts prove that each gives exactly one.
"""

import json
import re
from collections.abc import Callable, Iterator, Sequence
from decimal import Decimal, InvalidOperation
from typing import Final, Literal

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.json

from exactlog.core.text.json_depth import is_too_deep

_NESTING_MAX: Final = 1_000  # Python's default recursion limit
ROWS_IN_PYTHON_MAX: Final = 128
"""A range that Arrow rejects is halved until it has at most this many values, which Python then parses."""

_WHITESPACE: Final = " \t\r\n"
# An exponent of 40 or more in size, 38 digits after the point, 39 digits, or an escape that hides such a number.
_LARGE_SCALE: Final = (
    r'[:,\["\s][-+]?[0-9.]+[eE][-+]?0*([4-9]|[1-9][0-9]+)[0-9]["\s,\]}]|\.[0-9]{38}|[0-9]{39}'
    r"|\\u00(2[bBdDeE]|3[0-9]|[46]5)"
)
# The rest of a member whose value is a string, or an array of numbers and nulls that has a string.
_STRING_AFTER_NAME: Final = r'"\s*:[-+\s\[\],0-9.eEnul]*"[-+0-9.eE]+"\s*[,\]}]'
# A double keeps any 15 digits, unless the exponent is near its limits.
_LONG_NUMBER: Final = r"[:,\[\s](-?(?:[0-9.]{16,}(?:[eE][-+]?[0-9]+)?|[0-9.]+[eE][-+]?[0-9]{3,}))"
_find_long_numbers: Final = re.compile(_LONG_NUMBER).findall
DOUBLE_INTEGER_MAX: Final = 2**53
"""A double holds every integer up to this size."""


class Number(str):
    """The text of a JSON number, kept so that no digit is lost."""

    __slots__ = ()

    @property
    def is_integer(self) -> bool:
        return self.removeprefix("-").isdigit()


type Json = dict[str, Json] | list[Json] | str | bool | None

_DECODER: Final = json.JSONDecoder(parse_float=Number, parse_int=Number, parse_constant=Number)


def select_objects(values: pa.Array) -> tuple[pa.Array, pa.Array]:
    """Return a mask of the binary values that look like JSON objects, and those values without outer whitespace."""
    if (mask := _has_braces(values)).false_count == 0:
        return mask, values.view(pa.binary())  # Trimming would copy them.
    trimmed = pc.ascii_trim(values.view(pa.string()), _WHITESPACE).view(pa.binary())
    mask = _has_braces(trimmed)
    return mask, trimmed if mask.false_count == 0 else trimmed.filter(mask)


def _has_braces(values: pa.Array) -> pa.Array:
    return pc.and_(pc.starts_with(values, "{"), pc.ends_with(values, "}")).fill_null(fill_value=False)


def parse_objects(objects: pa.Array, schema: pa.Schema, *, unknown: Literal["ignore", "error"]) -> pa.Table:
    """Parse a non-empty result of `select_objects`. Raise `pa.ArrowInvalid` unless every value fits the schema."""
    objects.cast(pa.string())  # Arrow's reader does not check the encoding.
    # The reader cuts a block at its last newline, which must not lie inside a value.
    lines = pc.binary_join_element_wise(objects, b"", b"\n")
    content = lines.buffers()[2][: lines.total_values_length]
    table = pa.json.read_json(
        pa.BufferReader(content),
        read_options=pa.json.ReadOptions(use_threads=False, block_size=content.size + 1),
        parse_options=pa.json.ParseOptions(explicit_schema=schema, unexpected_field_behavior=unknown),
    )
    if table.num_rows != len(objects):
        raise pa.ArrowInvalid("a value holds several JSON documents")
    return table


def reject_large_scales(objects: pa.Array, schema: pa.Schema) -> None:
    """Raise `pa.ArrowInvalid` if a decimal field could get a number with more than 76 digits or a scale above 76.

    Arrow's reader uses the scale as an unchecked index into its powers of ten, so `1e-2000000000` crashes the process.
    """
    has_decimal = any("decimal" in str(data_type) for data_type in schema.types)
    if has_decimal and pc.match_substring_regex(objects, _LARGE_SCALE).true_count:
        raise pa.ArrowInvalid("a number has too many digits after the point")


def reject_quoted_decimals(objects: pa.Array, schema: pa.Schema) -> None:
    """Raise `pa.ArrowInvalid` if a decimal field may hold a string, which Arrow's reader would take for a number."""
    names = {name for field in schema for name in _decimal_names(field.name, field.type)}
    # Only the plain end of a name is compared, because JSON may escape its other characters.
    ends = "|".join(re.split(r"[^A-Za-z0-9_]", name)[-1] for name in sorted(names))
    if names and pc.match_substring_regex(objects, f"({ends}){_STRING_AFTER_NAME}").true_count:
        raise pa.ArrowInvalid("a decimal is quoted")


def _decimal_names(name: str, data_type: pa.DataType) -> Iterator[str]:
    if pa.types.is_struct(data_type):
        for field in data_type:
            yield from _decimal_names(field.name, field.type)
    elif pa.types.is_list(data_type):
        yield from _decimal_names(name, data_type.value_type)
    elif pa.types.is_decimal(data_type):
        yield name


def is_exact_double(text: str) -> bool:
    """Return whether the double nearest to a number prints as that number. Raises `ValueError` for other text."""
    number = float(text)
    if text.lstrip("+-").isdigit():
        return abs(number) < DOUBLE_INTEGER_MAX
    try:
        return repr(number) == text or Decimal(repr(number)) == Decimal(text)
    except InvalidOperation:  # an exponent that even Decimal cannot hold
        return False


def reject_inexact_doubles(objects: pa.Array, doubles: Sequence[pa.Array]) -> None:
    """Raise `pa.ArrowInvalid` if one of the columns that were parsed from the objects may have lost digits."""
    if not doubles:
        return
    suspects = objects.filter(pc.match_substring_regex(objects, _LONG_NUMBER)).cast(pa.string())
    # Digits inside a string match too, and need not be a number.
    texts = {text for text in _find_long_numbers("".join(suspects.to_pylist())) if text.count(".") < 2}
    inexact = [float(text) for text in texts if text.lstrip("-.")[:1].isdigit() and not is_exact_double(text)]
    if inexact and any(pc.is_in(column, pa.array(inexact)).true_count for column in doubles):
        raise pa.ArrowInvalid("a number has more digits than a double")


def leaves(column: pa.Array) -> Iterator[pa.Array]:
    """Yield the scalar columns inside a column, or the column itself."""
    if pa.types.is_struct(column.type):
        for member in column.flatten():
            yield from leaves(member)
    elif pa.types.is_nested(column.type):
        yield from leaves(column.values)
    else:
        yield column


def by_halves[Result](
    objects: pa.Array, attempt: Callable[[pa.Array], Result]
) -> Iterator[tuple[pa.Array, Result | None]]:
    """Yield consecutive ranges with the result of `attempt`, or with None for a small range that it rejects."""
    if not len(objects):
        return
    try:
        result = attempt(objects)
    except pa.ArrowInvalid:
        result = None
    if result is not None or len(objects) <= ROWS_IN_PYTHON_MAX:
        yield objects, result
        return
    middle = len(objects) // 2
    yield from by_halves(objects[:middle], attempt)
    yield from by_halves(objects[middle:], attempt)


def load_object(value: bytes) -> dict[str, Json] | None:
    """Parse one value in Python. Return None unless it is a JSON object."""
    try:
        found = _DECODER.decode(value.decode())
    except ValueError, RecursionError:
        return None
    return found if isinstance(found, dict) and not is_too_deep(value, _NESTING_MAX) else None


def has_data(value: Json) -> bool:
    """Return whether a value is more than nulls and empty containers, from which no type can be inferred."""
    pending = [value]  # Recursion would fail on a deeply nested value.
    while pending:
        if isinstance(each := pending.pop(), dict | list):
            pending += each.values() if isinstance(each, dict) else each
        elif each is not None:
            return True
    return False
