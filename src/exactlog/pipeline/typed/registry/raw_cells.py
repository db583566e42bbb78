"""The rules by which a raw Avro or Protobuf value becomes a cell of a type. `raw_columns` must agree with them.

A value is read by the writer's type, so a changed decimal scale or time unit cannot change it. The cell gets that
value, or the conversion raises one of `MISFITS`.

The libraries return only raw numbers and bytes, because registries accept such a change as compatible.
"""

import struct
from collections.abc import Callable, Collection, Iterator, Sequence
from typing import Any, Final, NamedTuple, NoReturn

import pyarrow as pa

from exactlog.pipeline.typed.cells import CellRules
from exactlog.pipeline.typed.json_objects import Number
from exactlog.pipeline.typed.registry.columns import as_union
from exactlog.pipeline.typed.spellings import FieldPath
from exactlog.pipeline.typed.value_conventions import EPOCH_UNITS
from exactlog.schemas.values.json_form import json_text, scalar_text
from exactlog.schemas.values.value_types import (
    INTEGER_RANGES,
    JSON,
    NUMBERS,
    Field,
    ListOf,
    MapOf,
    Record,
    Scalar,
    ValueType,
)

type Convert = Callable[[Any], object]

DAYS: Final = range(-719_162, 2_932_897)
MICROS: Final = range(DAYS.start * 86_400 * 10**6, DAYS.stop * 86_400 * 10**6)
"""Both cover the years 1 to 9999."""
TIMESTAMPS: Final = {"timestamp": pa.timestamp("us", "UTC"), "local_timestamp": pa.timestamp("us")}
_AS_BYTES: Final[dict[str, Convert]] = {"string": str.encode, "bytes": bytes, "uuid": bytes}


class Member(NamedTuple):
    """Where a column or a member of a struct comes from.

    Attributes:
        written: the writer's field, or None if it has none. `convert` then ignores its argument.
        wanted: the type of the planned column, or None if there is no plan.
    """

    written: Field | None
    wanted: ValueType | None
    convert: Convert


class OtherSpelling(NamedTuple):
    """The path of a column, and that of the writer's field whose name differs only in letter case."""

    column: FieldPath
    written: FieldPath

    def below(self, column: str | None, written: str | None) -> OtherSpelling:
        return OtherSpelling((column, *self.column), (written, *self.written))


class RawCells:
    """Builds converters. Their `wanted` argument is the planned column, which has the aliases, numbers and defaults."""

    def __init__(self, rules: CellRules) -> None:
        self.rules = rules
        self._drops_nanos = not rules.is_exact or rules.format.timestamp_format == "epoch-micros"

    def members(self, record: Record, targets: Sequence[pa.Field], wanted: ValueType | None) -> list[Member]:
        """Find each column in a writer's record. If one is missing, its cells hold the default or else NULL."""
        planned = {field.name: field for field in wanted.fields} if isinstance(wanted, Record) else {}
        names = {target.name for target in targets}
        numbers = {field.number for field in planned.values() if not field.owners.isdisjoint(record.names)} - {None}
        return [self._member(record, target, planned.get(target.name), names, numbers) for target in targets]

    def other_spellings(
        self, written: ValueType, target: pa.DataType, wanted: ValueType | None
    ) -> Iterator[OtherSpelling]:
        """Yield each column that a writer's type has only in another letter case."""
        item = wanted.item if isinstance(wanted, ListOf | MapOf) else None
        if isinstance(written, ListOf) and pa.types.is_list(target):
            yield from (each.below(None, None) for each in self.other_spellings(written.item, target.value_type, item))
        elif isinstance(written, MapOf) and pa.types.is_map(target):
            yield from (each.below(None, None) for each in self.other_spellings(written.item, target.item_type, item))
        elif isinstance(written, Record) and pa.types.is_struct(target):
            names = {field.name.lower(): field.name for field in written.fields}
            for column, member in zip(target, self.members(written, list(target), wanted), strict=True):
                if member.written is not None:
                    inner = self.other_spellings(member.written.type, column.type, member.wanted)
                    yield from (each.below(column.name, member.written.name) for each in inner)
                elif (other := names.get(column.name.lower(), column.name)) != column.name:
                    yield OtherSpelling((column.name,), (other,))

    def _member(
        self,
        record: Record,
        target: pa.Field,
        planned: Field | None,
        names: Collection[str],
        numbers: Collection[int | None],
    ) -> Member:
        field = planned or Field(target.name, JSON)
        own = record.match(field)
        if own is not None and field.number in numbers and own.number != field.number and own.number in numbers:
            own = None  # It only has the same name. Its number belongs to another column.
        # A table keeps the old column of a renamed field. Its type never widens, so it must not get the new values.
        if own is not None and (planned is not None or own.name == target.name or own.name not in names):
            return Member(own, field.type, self.converter(own.type, target.type, field.type))
        if field.default is None or field.owners.isdisjoint(record.names):
            return Member(None, None, lambda _: None)
        convert, default = self.converter(field.default.type, target.type, field.type), field.default.value
        return Member(None, None, lambda _: convert(default))

    def converter(self, written: ValueType, target: pa.DataType, wanted: ValueType | None) -> Convert:
        """Return the function that converts a raw value or None for `pa.array`."""
        convert = self._of_types(written, target, wanted)
        return lambda value: None if value is None else convert(value)

    def _of_types(self, written: ValueType, target: pa.DataType, wanted: ValueType | None) -> Convert:
        is_union = isinstance(written, Record) and written.is_union
        if is_union or (isinstance(wanted, Record) and wanted.is_union):
            union, names = as_union(written), target.names if pa.types.is_struct(target) else ()
            if any(branch.name in names for branch in union.fields):
                return self._branches(union, target, wanted, is_wrapped=is_union)
            if is_union:
                branches = {each.name: self.converter(each.type, target, None) for each in union.fields}
                return lambda value: next(branches[name](member) for name, member in value.items())
        item = wanted.item if isinstance(wanted, ListOf | MapOf) else None
        match written:
            case Scalar():
                return self._scalar(written, target)
            case Record() if pa.types.is_struct(target):
                members = list(zip(target.names, self.members(written, list(target), wanted), strict=True))
                return lambda value: {name: m.convert(m.written and value.get(m.written.name)) for name, m in members}
            case ListOf() if pa.types.is_list(target):
                element = self.converter(written.item, target.value_type, item)
                return lambda value: [element(each) for each in value]
            case MapOf() if pa.types.is_map(target):
                entry = self.converter(written.item, target.item_type, item)
                return lambda value: [(key, entry(each)) for key, each in dict(value).items()]
            case _:
                return (lambda value: json_text(written, value).decode()) if target == pa.string() else _misfit

    def _branches(self, union: Record, target: pa.DataType, wanted: ValueType | None, *, is_wrapped: bool) -> Convert:
        """Convert a union to a struct of its branches. A branch that the struct lacks is a misfit."""
        members = {
            field.name: member.convert
            for field, member in zip(target, self.members(union, list(target), wanted), strict=True)
            if member.written
        }

        def convert(value: Any) -> object:  # noqa: ANN401  a raw value
            ((name, member),) = value.items() if is_wrapped else [(union.fields[0].name, value)]
            return {name: members.get(name, _misfit)(member)}

        return convert

    def _scalar(self, written: Scalar, target: pa.DataType) -> Convert:
        kind, stated, by_text = written.kind, self.rules.format, self.rules.converter(target, "")
        if kind == "string" and target != pa.binary():
            return by_text
        if target == pa.string():
            return bytes.decode if kind == "bytes" else lambda value: scalar_text(written, value)
        if target == pa.binary():
            return _AS_BYTES.get(kind, _misfit)
        if kind in NUMBERS and _is_number(target):
            return self._number(written, target, by_text)
        if (kind, target) == ("boolean", pa.bool_()):
            return bool
        if (kind, target) == ("date", pa.date32()):
            return lambda days: _within(days, DAYS)
        if TIMESTAMPS.get(kind) == target:
            return lambda count: self._micros(count * written.unit)
        is_count = kind in INTEGER_RANGES and stated.timestamp_format in EPOCH_UNITS and pa.types.is_timestamp(target)
        if (is_count or kind in {"date", *TIMESTAMPS}) and pa.types.is_temporal(target) and not self.rules.is_exact:
            return lambda value: by_text(scalar_text(written, value))
        return _misfit

    def _number(self, written: Scalar, target: pa.DataType, by_text: Convert) -> Convert:
        if written.kind in INTEGER_RANGES and pa.types.is_integer(target):
            own, limit = INTEGER_RANGES[written.kind], 1 << (target.bit_width - 1)
            both = range(max(own.start, -limit), min(own.stop, limit))
            return lambda number: _within(number, both)
        if (written.kind, target) in {("float", pa.float32()), ("float", pa.float64()), ("double", pa.float64())}:
            return float

        def convert(value: object) -> object:
            number = by_text(Number(scalar_text(written, value)))
            is_rounded = target == pa.float32() and struct.unpack("<f", struct.pack("<f", number)) != (number,)
            return _misfit(value) if is_rounded and self.rules.is_exact else number

        return convert

    def _micros(self, nanos: int) -> int:
        micros, rest = divmod(nanos, 1_000)
        return _misfit(nanos) if rest and not self._drops_nanos else _within(micros, MICROS)


def _is_number(data_type: pa.DataType) -> bool:
    return any(is_kind(data_type) for is_kind in (pa.types.is_integer, pa.types.is_floating, pa.types.is_decimal))


def _within(number: int, allowed: range) -> int:
    return number if number in allowed else _misfit(number)


def _misfit(value: object) -> NoReturn:
    raise ValueError(value)
