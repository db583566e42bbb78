"""The rules by which one JSON value becomes a cell of a type. Arrow's faster paths must agree with them.

A cell gets the value that the JSON states, or the conversion fails. Only two types round: FLOAT and DOUBLE take the
nearest binary number, and TIMESTAMP drops digits below a microsecond.
"""

import json
import math
import re
import struct
from base64 import b64decode
from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, date, datetime, time, timedelta
from decimal import Context, Decimal, Inexact, InvalidOperation
from typing import Final
from zoneinfo import ZoneInfo

import numpy as np
import pyarrow as pa

from exactlog.pipeline.session_zone import warn_of_zoneless_values
from exactlog.pipeline.typed.json_objects import Json, Number, is_exact_double
from exactlog.pipeline.typed.value_conventions import EPOCH_UNITS, ValueFormat, strptime_format
from exactlog.pipeline.typed.value_schema import ValueSchemaError

type Converter = Callable[[Json], object]

MISFITS: Final = (ValueError, ArithmeticError, RecursionError)
"""The errors that a converter raises for a value that does not fit its type."""

EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)

POINT_NUMBER: Final = re.compile(r"[-+]?(?:[0-9]+\.?[0-9]*|\.[0-9]+)(?:[eE][-+]?[0-9]+)?")
_GROUPING: Final = ". '\xa0\u202f"
COMMA_NUMBER: Final = re.compile(
    rf"[-+]?(?:(?:[0-9]+|[1-9][0-9]{{0,2}}(?:[{_GROUPING}][0-9]{{3}})+)(?:,[0-9]+)?|,[0-9]+)(?:[eE][-+]?[0-9]+)?"
)
GROUPED_NUMBER: Final = re.compile(r"[-+]?[1-9][0-9]{0,2}(?:,[0-9]{3})+(?:\.[0-9]+)?")
_TO_POINT: Final = str.maketrans(",", ".", _GROUPING)
CODE: Final = re.compile(r"\s*(\+|-?0[0-9])|.*[eE](?![-+][0-9]{1,2}\s*$)")
"""Text such as 007, +4930 or 12E4 is more likely a code than a number."""
_PRINTED_NUMBER: Final = re.compile(r"0|-?[1-9][0-9]*|-?(0|[1-9][0-9]*)\.[0-9]*[1-9]")
_PRINTED_DECIMAL: Final = re.compile(r"-?(0|[1-9][0-9]*)(\.[0-9]+)?|-?[0-9](\.[0-9]+)?E[-+][0-9]{1,2}")
"""Python and Java print some decimals with an exponent, such as 0E-8."""
_NON_FINITE: Final = re.compile(r"NaN|nan|[-+]?(?:Infinity|inf)")
# Python accepts more: it would read the epoch time 1701011200000 as a day in 1701, and 10.5 hours as 10:00:00.5.
_ISO_TIME: Final = re.compile(
    r"\d{4}-?\d\d-?\d\d(?:[T ]\d\d(?::?\d\d(?::?\d\d(?:[.,]\d+)?)?)? ?(?:Z|[-+]\d\d(?::?\d\d)?)?)?", re.ASCII
)
_INTEGER: Final = re.compile(r"-?[0-9]{1,19}")
_INTEGER_DIGITS_MAX: Final = 19
_ADJACENT_NUMBERS: Final = re.compile(r"%[YymdHIMS]%[YymdHIMS]")
_FRACTION_BELOW_MICROS: Final = re.compile(r"[.,][0-9]{6}0*[1-9]")


class CellRules:
    """Builds the converters of one format.

    Args:
        is_exact: whether a value is a misfit if its type would drop digits or reinterpret it, as BIGINT would the text
            `01067`. An inferred schema sets it, because the user did not choose those types.
    """

    def __init__(self, value_format: ValueFormat, *, is_exact: bool = False) -> None:
        self.format = value_format
        self.is_exact = is_exact
        self._nulls = frozenset(value_format.nulls)
        self._zone = UTC if value_format.time_zone is None else ZoneInfo(value_format.time_zone)
        self._is_zone_unconfirmed = value_format.time_zone is None
        self._epoch_unit = EPOCH_UNITS.get(value_format.timestamp_format or "")
        patterns = (None if self._epoch_unit else value_format.timestamp_format, value_format.date_format)
        self.patterns = [strptime_format(pattern) for pattern in patterns if pattern is not None]

    def converter(self, data_type: pa.DataType, name: str) -> Converter:
        """Return the function that converts a value for `pa.array`. Raises `ValueSchemaError` for other types."""
        convert, nulls = self._of_type(data_type, name), self._nulls
        keeps_blank = data_type in {pa.string(), pa.binary()}
        if self.is_exact and not (self.format.has_comma or self.patterns or self._epoch_unit):
            keeps_blank = True  # Inference reads a blank as NULL only in a stated notation.

        def unless_null(value: Json) -> object:
            if value is None or (type(value) is str and (value in nulls or not (keeps_blank or value.strip()))):
                return None
            return convert(value)

        return unless_null

    def note_zoneless_time(self) -> None:
        """Report, once, that a time was given the default zone."""
        if self._is_zone_unconfirmed:
            self._is_zone_unconfirmed = False
            warn_of_zoneless_values()

    def number_text(self, value: Json) -> str:
        """Return a number or a quoted number in the syntax of `Decimal`. Raises `ValueError`."""
        if isinstance(value, Number):
            return value
        text = _text(value).strip().replace("\u2212", "-")
        if self.format.thousands_comma and GROUPED_NUMBER.fullmatch(text):
            return text.replace(",", "")
        if not (COMMA_NUMBER if self.format.decimal_comma else POINT_NUMBER).fullmatch(text):
            raise ValueError(value)
        return text.translate(_TO_POINT) if self.format.decimal_comma else text

    def by_pattern(self, text: str) -> datetime | None:
        """Parse a date or time by the stated patterns. Return None if none matches."""
        for pattern in self.patterns:
            with suppress(ValueError):
                found = datetime.strptime(text, pattern)  # noqa: DTZ007  the caller applies the zone
                # Without separators, 2024111 could be in January or November.
                if not _ADJACENT_NUMBERS.search(pattern) or len(text) >= len(found.strftime(pattern.split("%f")[0])):
                    return found
        return None

    def in_utc(self, found: datetime, text: str) -> datetime:
        """Return the instant of a time that was parsed from `text`. Raise one of `MISFITS` unless it has exactly one.

        A day means its first instant, even in a zone whose clocks change at midnight.
        """
        if found.tzinfo is None:
            is_skipped_or_repeated = self._zone.utcoffset(found) != self._zone.utcoffset(found.replace(fold=1))
            if is_skipped_or_repeated and not is_day(found, text):
                raise ValueError(text)
            found = datetime.combine(found, found.time(), self._zone)  # This is faster than `replace`.
        return found.astimezone(UTC)

    def _of_type(self, data_type: pa.DataType, name: str) -> Converter:
        types = pa.types
        if types.is_struct(data_type):
            members = {field.name: self.converter(field.type, f"{name}.{field.name}") for field in data_type}
            return lambda value: {key: convert(_object(value).get(key)) for key, convert in members.items()}
        if types.is_map(data_type) and data_type.key_type == pa.string():
            item = self.converter(data_type.item_type, name)
            return lambda value: [(_string(key), item(member)) for key, member in _object(value).items()]
        if types.is_list(data_type):
            element = self.converter(data_type.value_type, name)
            return lambda value: [element(member) for member in _array(value)]
        scalars: list[tuple[Callable[[pa.DataType], bool], Converter]] = [
            (types.is_string, _string),
            (types.is_boolean, _boolean),
            (types.is_binary, lambda value: b64decode(_text(value), validate=True)),
            (types.is_signed_integer, lambda value: self._integer(value, data_type.bit_width)),
            (types.is_floating, lambda value: self._float(value, is_single=data_type == pa.float32())),
            (types.is_decimal, lambda value: self._decimal(value, data_type)),
            (types.is_date, self._date),
            (types.is_timestamp, lambda value: self._timestamp(value, has_zone=data_type.tz is not None)),
        ]
        for is_kind, convert in scalars:
            if is_kind(data_type):
                return convert
        raise ValueSchemaError(
            f"field {name} of the value schema has the unsupported type {data_type}",
            hint="Read it as STRING and convert it in Spark. The keys of a MAP must be strings.",
        )

    def _cell_number(self, value: Json, printed: re.Pattern[str] = _PRINTED_NUMBER) -> str:
        """Return `number_text`. An inferred type takes only text that it prints back, or in a stated notation."""
        if self.is_exact and type(value) is str:
            is_stated = self.format.has_comma and not CODE.match(value)
            if not (is_stated or printed.fullmatch(value)):
                raise ValueError(value)
        return self.number_text(value)

    def _integer(self, value: Json, bits: int) -> int:
        number = Decimal(self._cell_number(value))
        if not number.is_finite() or number.adjusted() >= _INTEGER_DIGITS_MAX:
            raise ValueError(value)
        whole = int(number)
        if whole != number or not -(1 << (bits - 1)) <= whole < 1 << (bits - 1):
            raise ValueError(value)
        return whole

    def _float(self, value: Json, *, is_single: bool) -> float:
        if isinstance(value, str) and _NON_FINITE.fullmatch(value):
            return float(value)
        text = self._cell_number(value)
        number = float(text)
        stored = struct.unpack("<f", struct.pack("<f", number))[0] if is_single else number
        if math.isinf(stored) or (not stored and Decimal(text)) or (self.is_exact and not is_exact_double(text)):
            raise ValueError(value)
        is_rounded = self.is_exact and stored != number
        if is_rounded and float(str(np.float32(stored))) != number:  # 0.1 is how the nearest float prints.
            raise ValueError(value)
        return number

    def _decimal(self, value: Json, data_type: pa.DataType) -> Decimal:
        context = Context(prec=data_type.precision, traps=[Inexact, InvalidOperation])
        number = Decimal(self._cell_number(value, _PRINTED_DECIMAL)).quantize(
            Decimal(1).scaleb(-data_type.scale), context=context
        )
        if number.is_nan():
            raise ValueError(value)
        return number

    def _date(self, value: Json) -> date:
        found = self._written_time(value)
        if found.time() != time() or (self.is_exact and found.utcoffset()):
            raise ValueError(value)
        return found.date()

    def _timestamp(self, value: Json, *, has_zone: bool) -> datetime:
        if self._epoch_unit and isinstance(value, str) and _INTEGER.fullmatch(value):
            found = EPOCH + timedelta(microseconds=int(value) * self._epoch_unit // 1000)
        elif isinstance(value, Number) and not self.patterns:
            if self.is_exact or self.format.unwrap is not None:  # Nothing states the unit.
                raise ValueError(value)
            found = EPOCH + timedelta(seconds=int(value))  # Spark reads an integer as seconds.
        else:
            found = self._written_time(value)
            if self.is_exact and self._changes_zone(found, has_zone=has_zone):
                raise ValueError(value)
        if found.tzinfo is None and has_zone:
            self.note_zoneless_time()
        elif found.tzinfo is None:
            return found
        return self.in_utc(found, str(value)).replace(tzinfo=UTC if has_zone else None)

    def _changes_zone(self, found: datetime, *, has_zone: bool) -> bool:
        """Return whether a column would drop the offset of a time, or guess the zone of a time of day."""
        if not has_zone:
            return bool(found.utcoffset())
        return found.tzinfo is None and self.format.time_zone is None and found.time() != time()

    def _written_time(self, value: Json) -> datetime:
        if not isinstance(value, str):
            raise ValueError(value)  # noqa: TRY004  a misfit
        text = value.strip()
        found = self.by_pattern(text)
        if found is None and not (self.is_exact and text.isdigit()):  # 20240115 may be any number.
            found = iso_time(text)
        if found is None or (self.is_exact and has_nanoseconds(text)):
            raise ValueError(value)
        return found


def iso_time(text: str) -> datetime | None:
    """Parse an ISO 8601 date or time. Return None for any other text."""
    text = text.upper().replace("UTC", "Z")
    try:
        return datetime.fromisoformat(text) if _ISO_TIME.fullmatch(text) else None
    except ValueError:
        return None


def is_day(found: datetime, text: str) -> bool:
    """Return whether the text from which a time was parsed has neither a time of day nor a zone."""
    return found.tzinfo is None and ":" not in text and found.time() == time()


def has_nanoseconds(text: str) -> bool:
    """Return whether a time has digits that Spark's microseconds cannot hold."""
    return _FRACTION_BELOW_MICROS.search(text) is not None


def dump(value: Json) -> str:
    """Return the compact JSON text of a value, with its numbers as they were written."""
    if isinstance(value, dict):
        return "{" + ",".join(f"{dump(name)}:{dump(member)}" for name, member in value.items()) + "}"
    if isinstance(value, list):
        return f"[{','.join(map(dump, value))}]"
    return value if isinstance(value, Number) else json.dumps(value, ensure_ascii=False)


def _string(value: Json) -> str:
    text = value if isinstance(value, str) else dump(value)
    text.encode()  # This rejects a lone surrogate.
    return text


def _boolean(value: Json) -> bool:
    if isinstance(value, bool):
        return value
    return bool(("false", "true").index(_text(value).strip().lower()))


def _text(value: Json) -> str:
    if type(value) is not str:
        raise ValueError(value)
    return value


def _object(value: Json) -> dict[str, Json]:
    if type(value) is not dict:
        raise ValueError(value)
    return value


def _array(value: Json) -> list[Json]:
    if type(value) is not list:
        raise ValueError(value)
    return value
