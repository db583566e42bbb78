"""The columns of a source table, as the Connect or Avro schema of a change event declares them."""

import hashlib
import re
from decimal import Decimal
from functools import cached_property
from typing import Any, Final

import msgspec
from msgspec import Struct
from pyspark.sql.pandas.types import from_arrow_type
from pyspark.sql.types import DataType, StructField

from exactlog.pipeline.export.columns.evolution import evolved
from exactlog.pipeline.typed.debezium import field_type, row_schema
from exactlog.pipeline.typed.registry.columns import arrow_type, merged
from exactlog.pipeline.typed.shapes import is_column_name
from exactlog.pipeline.typed.types_header_format import parse_declaration
from exactlog.schemas.values.json_form import scalar_text
from exactlog.schemas.values.value_types import NUMBERS, Field, Record, Scalar

UNBOUNDED: Final = "unbounded decimal"
"""The `source_type` of a decimal without a fixed scale or with more than 38 digits. Only text holds all its values."""

_CONSTANT_KINDS: Final = frozenset({*NUMBERS, "boolean", "string", "enum"})
_TIME_OR_UUID: Final = re.compile(r"\d{4}-\d\d-\d\dT.*|\d\d:\d\d:\d\d.*|[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")


class Column(Struct, frozen=True, dict=True, omit_defaults=True):
    """One declared column.

    Attributes:
        type: the Spark type of a new column for it, as JSON. None if only its values can show that.
        source_type: Connect's name for the type, such as `int16` or `MicroTimestamp`.
        constant: the text of its default. A time or a UUID has none, because Debezium declares a placeholder for
            `now()` and `gen_random_uuid()`.
    """

    name: str
    type: Any = None
    source_type: str = ""
    is_required: bool = False
    has_default: bool = False
    constant: str | None = None

    @cached_property
    def data_type(self) -> DataType | None:
        if self.type is None:
            return None
        return StructField.fromJson({"name": "", "type": self.type, "nullable": True, "metadata": {}}).dataType

    @property
    def type_name(self) -> str:
        if self.data_type is None or self.source_type == UNBOUNDED:
            return self.source_type
        return self.data_type.simpleString()


class Declaration(Struct, frozen=True, dict=True):
    """The columns of one version of a source table."""

    columns: tuple[Column, ...]

    @cached_property
    def fingerprint(self) -> str:
        return hashlib.sha256(msgspec.json.encode(self)).hexdigest()[:16]

    def find(self, name: str) -> Column | None:
        """Return a column by its name in any case, because a table cannot have two that differ only in that."""
        return self._by_name.get(name) or self._by_name.get(name.lower())

    @cached_property
    def _by_name(self) -> dict[str, Column]:
        return {each.name.lower(): each for each in self.columns} | {each.name: each for each in self.columns}


def connect_declaration(schema: bytes) -> Declaration:
    """Read the `schema` of an event in JSON. Raises one of `MALFORMED`."""
    members = row_schema(msgspec.json.decode(schema))["fields"]
    return Declaration(tuple(_connect_column(each) for each in members if is_column_name(each["field"])))


def avro_declaration(row: Record) -> Declaration:
    """Read the type of an event's `after`."""
    return Declaration(tuple(map(_avro_column, (merged([row]) or row).fields)))


def _connect_column(member: dict[str, Any]) -> Column:
    declared, convert = field_type(member)
    source_type = (member.get("name") or member["type"]).rpartition(".")[2]
    if declared in (None, [None]) and convert is not None:  # Only a decimal has a converter and no type.
        declared = "string" if declared is None else ["string"]
        source_type = UNBOUNDED
    typed = evolved(None, parse_declaration(msgspec.json.encode({"column": declared})), can_widen=False)
    default = member.get("default")
    constant = None
    if default is not None and convert is not None:
        is_decimal = isinstance(declared, str) and source_type in {"Decimal", UNBOUNDED}
        constant = f"{Decimal(str(convert(default))):f}" if is_decimal else None
    elif isinstance(default, str | int | float) and declared != "binary" and ".time." not in (member.get("name") or ""):
        constant = default if isinstance(default, str) else msgspec.json.encode(default).decode()
    return Column(
        name=member["field"],
        type=None if typed is None else typed[0].dataType.jsonValue(),
        source_type=source_type,
        is_required=not member.get("optional"),
        has_default=default is not None,
        constant=_unless_generated(constant),
    )


def _avro_column(field: Field) -> Column:
    default = None if field.default is None else field.default.value
    constant = None
    if default is not None and isinstance(field.type, Scalar) and field.type.kind in _CONSTANT_KINDS:
        constant = scalar_text(field.type, default)
    return Column(
        name=field.name,
        type=from_arrow_type(arrow_type(field.type), prefer_timestamp_ntz=True).jsonValue(),
        is_required=not field.is_nullable,
        has_default=default is not None,
        constant=_unless_generated(constant),
    )


def _unless_generated(default: str | None) -> str | None:
    """Recognize a time or a UUID that is declared as text."""
    return None if default is None or _TIME_OR_UUID.fullmatch(default) else default
