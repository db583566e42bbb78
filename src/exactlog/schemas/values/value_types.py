"""One model of the types of Avro, Protobuf and JSON Schema.

A decoder returns raw values: a dict for a record or a map, a list, and for a scalar the form that `Kind` lists. A union
of several types is a record with one field for each branch, of which a value has one.
"""

from dataclasses import dataclass, field
from typing import Final, Literal, NamedTuple

from exactlog.core.model.errors import ExactlogError

type Kind = Literal[
    "boolean",
    "int",
    "long",
    "uint64",
    "float",
    "double",
    "string",
    "bytes",
    "uuid",  # 16 bytes
    "enum",  # the number of the symbol
    "decimal",  # the unscaled number, as big-endian bytes
    "date",  # days since 1970
    "time",  # units since midnight
    "timestamp",  # units since 1970 in UTC
    "local_timestamp",
    "json",  # anything that JSON can hold
]

NANOS: Final = 10**9
INTEGER_RANGES: Final = {"int": range(-(2**31), 2**31), "long": range(-(2**63), 2**63), "uint64": range(2**64)}
NUMBERS: Final = frozenset({*INTEGER_RANGES, "float", "double", "decimal"})


class UnsupportedSchemaError(ExactlogError):
    """A schema cannot be parsed, or values cannot be read or written with it."""

    code = "invalid-schema"


@dataclass(frozen=True)
class Scalar:
    """A type without members.

    Attributes:
        unit: the nanoseconds in one unit of a time or timestamp.
        size: the length of an Avro `fixed`.
        symbols: the numbers and names of an enum.
        is_open: whether an enum may have a number without a name.
        is_uuid: whether a string must spell a UUID when it is written. Readers treat it as any string.
    """

    kind: Kind
    precision: int = 0
    scale: int = 0
    unit: int = 0
    size: int | None = None
    symbols: tuple[tuple[int, str], ...] = ()
    is_open: bool = False
    is_uuid: bool = field(default=False, compare=False)


@dataclass(frozen=True)
class ListOf:
    item: ValueType
    has_nulls: bool = False


@dataclass(frozen=True)
class MapOf:
    item: ValueType
    has_nulls: bool = False


class Default(NamedTuple):
    """A field's default as a raw value, and the type in which it was declared."""

    type: ValueType
    value: object


@dataclass(frozen=True)
class Field:
    """A member of a record.

    Attributes:
        owners: the names of the record that declares it. Its number and default apply only to such a record.
        number: its Protobuf field number.
    """

    name: str
    type: ValueType
    is_nullable: bool = True
    owners: frozenset[str] = frozenset()
    aliases: frozenset[str] = frozenset()
    number: int | None = None
    default: Default | None = None


@dataclass(eq=False, repr=False)
class Record:
    """A record, message, object or union. Every cycle of types has at least one record with `is_recursive`."""

    names: frozenset[str] = frozenset()
    fields: list[Field] = field(default_factory=list)
    is_union: bool = False
    is_recursive: bool = False

    def match(self, wanted: Field) -> Field | None:
        """Return the field that stands for a field of another version: by number, then by name, then by alias."""
        is_numbered = wanted.number is not None and not wanted.owners.isdisjoint(self.names)
        if is_numbered and (same := next((own for own in self.fields if own.number == wanted.number), None)):
            return same
        named = (own for own in self.fields if own.name == wanted.name)
        renamed = (own for own in self.fields if own.name in wanted.aliases or wanted.name in own.aliases)
        return next(named, None) or next(renamed, None)


type ValueType = Scalar | ListOf | MapOf | Record

JSON: Final = Scalar("json")
STRING: Final = Scalar("string")


def branch_name(value_type: ValueType) -> str:
    """Return the name of a union's field for a branch of this type, unless another branch has taken it."""
    match value_type:
        case Scalar():
            return value_type.kind
        case Record():
            return min(value_type.names, default="record")
        case _:
            return "array" if isinstance(value_type, ListOf) else "map"
