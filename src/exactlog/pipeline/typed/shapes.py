"""A shape summarizes the values of a JSON field. Shapes can be merged, and each has a Spark type that holds its values.

Numbers get the first of BIGINT, DOUBLE and DECIMAL that keeps every digit of all of them. Any other mix is STRING.
"""

import re
from decimal import Decimal, InvalidOperation
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from exactlog.pipeline.typed.json_objects import is_exact_double
from exactlog.pipeline.typed.spellings import FieldPath, two_spellings_error
from exactlog.pipeline.typed.value_schema import CORRUPT, ValueSchemaError, quote

FIELDS_MAX: Final = 10_000
"""The limit on the fields of one object. It stops objects whose keys are data from using up the memory."""
DECIMAL_DIGITS_MAX: Final = 38

_DECIMAL: Final = re.compile(r"decimal\(([1-9][0-9]?),([0-9]{1,2})\)")
_OTHER_SCALARS: Final = frozenset({"string", "boolean", "binary", "float", "date", "timestamp", "timestamp_ntz"})


class Numbers(Struct, frozen=True):
    """A summary of the numbers in a field.

    Attributes:
        digits: the most digits before the point.
        scale: the most digits after the point, without trailing zeros.
        is_bigint: whether all are written as integers and fit 64 bits.
        is_double: whether a double keeps all digits of each.
        is_decimal: whether a source declared them as decimals. They are then DOUBLE only if no DECIMAL holds them.
        has_others: whether the field also has values that are not numbers.
    """

    digits: int = 0
    scale: int = 0
    is_bigint: bool = True
    is_double: bool = True
    is_decimal: bool = False
    has_others: bool = False

    def numeric_ddl(self) -> str | None:
        """Return the type that keeps all digits, or None if Spark has none."""
        if self.is_bigint:
            return "bigint"
        fits_decimal = self.digits + self.scale <= DECIMAL_DIGITS_MAX
        if self.is_double and not (self.is_decimal and fits_decimal):
            return "double"
        if not fits_decimal:
            return None
        return f"decimal({self.digits + self.scale if self.is_decimal else DECIMAL_DIGITS_MAX},{self.scale})"


class MapOf(Struct, frozen=True):
    """A map with string keys. Only a declared type can be one."""

    item: Shape


type Shape = dict[str, Shape] | list[Shape] | MapOf | Numbers | str | None
"""A struct's fields, a list with the element's shape, a map, numbers, another scalar's DDL, or None if only NULL."""
type Fields = dict[str, Shape]

ANY_DOUBLE: Final = Numbers(309, 324, is_bigint=False)
_NO_TYPE: Final = replace(ANY_DOUBLE, is_double=False)


def shape_of_number(text: str) -> Numbers:
    """Summarize one number, given in the syntax of `Decimal`."""
    try:
        number = Decimal(text)
    except InvalidOperation:
        return _NO_TYPE
    _, digits, exponent = number.as_tuple()
    if not isinstance(exponent, int):  # NaN or an infinity
        return ANY_DOUBLE
    zeros = len(digits) - len(bytes(digits).rstrip(b"\0"))
    return Numbers(
        digits=max(0, number.adjusted() + 1) if number else 0,
        scale=max(0, -exponent - zeros) if number else 0,
        is_bigint=text.lstrip("+-").isdigit() and -(2**63) <= number < 2**63,
        is_double=is_exact_double(text),
    )


def shape_of_ddl(ddl: str) -> Numbers | str | None:
    """Return the shape of a declared scalar type, or None if the text does not name one."""
    if (match := _DECIMAL.fullmatch(ddl)) and int(match[2]) <= int(match[1]):
        return Numbers(int(match[1]) - int(match[2]), int(match[2]), is_bigint=False, is_double=False, is_decimal=True)
    return ddl if ddl in _OTHER_SCALARS else {"bigint": Numbers(), "double": ANY_DOUBLE}.get(ddl)


def merge(known: Shape, other: Shape) -> Shape:
    """Return a shape that covers both. A struct in `known` is widened in place."""
    if isinstance(known, dict) and isinstance(other, dict):
        for name, shape in other.items():
            known[name] = merge(known.get(name), shape)
        if len(known) > FIELDS_MAX:
            raise ValueSchemaError(
                f"cannot infer the value schema: an object has more than {FIELDS_MAX:,} different fields",
                hint="Give the schema as DDL, with MAP<STRING, ...> for that object.",
            )
        return known
    if known is None or other is None or known == other:
        return _copy(other) if known is None else known
    if isinstance(known, list) and isinstance(other, list):
        return [merge(known[0], other[0])]
    if isinstance(known, MapOf | dict) and isinstance(other, MapOf | dict):
        return MapOf(merge(item_of(known), item_of(other)))
    return _merge_scalars(*(ANY_DOUBLE if shape == "float" else shape for shape in (known, other)))


def item_of(shape: MapOf | Fields) -> Shape:
    """Return the shape of all members of an object."""
    if isinstance(shape, MapOf):
        return shape.item
    item: Shape = None
    for member in shape.values():
        item = merge(item, member)
    return item


def fields_ddl(fields: Fields, *, unknown: str | None, path: FieldPath = ()) -> str:
    """Print the fields as Spark DDL, which is empty if there are none.

    Args:
        unknown: the type of a field that was only seen as NULL or empty. None leaves such a field out.
        path: where the fields are in the value, for an error.

    Raises:
        ValueSchemaError: two names differ only in case.
    """
    types = {name: shape_ddl(shape, unknown, (*path, name)) for name, shape in fields.items() if is_column_name(name)}
    spellings: dict[str, str] = {}
    for name in types:
        if spellings.setdefault(name.lower(), name) != name:
            raise two_spellings_error((*path, spellings[name.lower()]), name)
    return ", ".join(f"{quote(name)} {text}" for name, text in types.items() if text)


def is_column_name(name: str) -> bool:
    """Return whether a field can be a column. A name with a lone surrogate cannot."""
    return name not in {"", CORRUPT} and name.encode(errors="replace").decode() == name


def shape_ddl(shape: Shape, unknown: str | None = None, path: FieldPath = ()) -> str | None:
    """Print the type of one shape. `fields_ddl` explains the other arguments."""
    match shape:
        case dict():
            members = fields_ddl(shape, unknown=unknown, path=path)
            return f"struct<{members}>" if members else unknown
        case list():
            element = shape_ddl(shape[0], unknown, (*path, None))
            return element and f"array<{element}>"
        case MapOf():
            item = shape_ddl(shape.item, unknown, (*path, None))
            return item and f"map<string,{item}>"
        case Numbers():
            return "string" if shape.has_others else shape.numeric_ddl() or "string"
        case _:
            return shape or unknown


def _merge_scalars(known: Shape, other: Shape) -> Shape:
    if isinstance(known, Numbers) and isinstance(other, Numbers):
        return Numbers(
            digits=max(known.digits, other.digits),
            scale=max(known.scale, other.scale),
            is_bigint=known.is_bigint and other.is_bigint,
            is_double=known.is_double and other.is_double,
            is_decimal=known.is_decimal or other.is_decimal,
            has_others=known.has_others or other.has_others,
        )
    for one, rest in ((known, other), (other, known)):
        if isinstance(one, Numbers):  # The summary stays, because a table may already hold the field as numbers.
            return replace(one, has_others=True)
        if one == "date" and rest in ("timestamp", "timestamp_ntz"):
            return rest
    return "string"


def _copy(shape: Shape) -> Shape:
    """Copy the structs of a shape, so that later merges leave the original unchanged."""
    if isinstance(shape, dict):
        return merge({}, shape)
    if isinstance(shape, list):
        return [_copy(shape[0])]
    return MapOf(_copy(shape.item)) if isinstance(shape, MapOf) else shape
