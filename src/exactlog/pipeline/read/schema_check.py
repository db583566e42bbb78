"""Validates the columns that a user requests from a read."""

from collections.abc import Sequence
from typing import Final

import pyarrow as pa

from exactlog.core.config.definition import nearest_name
from exactlog.pipeline.schema import COLUMNS, Column, InvalidSchemaError, ddl_of
from exactlog.pipeline.typed.ddl import type_name
from exactlog.pipeline.typed.value_schema import ValueSchemaError

_ZONE_HINT: Final = (
    "If the session sets spark.sql.timestampType to TIMESTAMP_NTZ, set it to TIMESTAMP_LTZ. "
    "In a schema of your own, give the column the type timestamp_ltz and cast it afterwards."
)


def check_schema(schema: pa.Schema, columns: Sequence[Column] = COLUMNS) -> tuple[str, ...]:
    """Validate a schema and return its column names in order.

    Raises:
        InvalidSchemaError: it is empty, or a column is unknown, repeated, of the wrong type, or wrongly NOT NULL.
    """
    names = tuple(schema.names)
    by_name = {column.name: column for column in columns}
    listed = f"the columns are: {ddl_of(columns)}"
    if not names:
        raise InvalidSchemaError("the schema has no column", hint=listed)
    for field in schema:
        column = by_name.get(field.name)
        if column is None:
            nearest = nearest_name(field.name.lower(), by_name)
            did_you_mean = f"did you mean {nearest}? " if nearest else ""
            raise InvalidSchemaError(
                f"a log has no column {field.name}; there are {', '.join(by_name)}",
                hint=f"{did_you_mean}{listed}",
            )
        if type_name(field.type) != column.spark_type:
            lacks_zone = column.spark_type == "timestamp" and pa.types.is_timestamp(field.type)
            raise InvalidSchemaError(
                f"column {field.name} of a log is {column.spark_type}, not {type_name(field.type)}",
                hint=_ZONE_HINT if lacks_zone else "Read it with its own type and cast it afterwards.",
            )
        if column.is_nullable and not field.nullable:
            raise InvalidSchemaError(
                f"column {field.name} of a log may be NULL, but the schema declares it NOT NULL",
                hint="Remove NOT NULL and filter the rows instead.",
            )
        if not _header_values_may_be_null(field.type):
            raise InvalidSchemaError("column headers of a log may hold a NULL value", hint="Remove NOT NULL.")
        if names.count(field.name) > 1:
            raise InvalidSchemaError(f"the schema has column {field.name} twice")
    return names


def require_nullable(field: pa.Field) -> None:
    """Raise `ValueSchemaError` if a field of the value, or a part of it, is a VARIANT or is declared NOT NULL."""
    # Spark passes a VARIANT as a struct of two required parts, of which one has this mark.
    if pa.types.is_struct(field.type) and any(b"variant" in (part.metadata or {}) for part in field.type):
        raise ValueSchemaError(
            f"field {field.name} of the value schema has the unsupported type VARIANT",
            hint="Declare it as STRING, which holds its JSON text, and convert that with try_parse_json.",
        )
    if not field.nullable:
        raise ValueSchemaError(
            "the value schema declares a field NOT NULL, but a field is NULL if a value lacks it",
            hint="Remove NOT NULL and filter the rows instead.",
        )
    if pa.types.is_map(field.type):
        require_nullable(field.type.item_field)
        return
    for index in range(field.type.num_fields):
        require_nullable(field.type.field(index))


def _header_values_may_be_null(data_type: pa.DataType) -> bool:
    """Return whether the type allows NULL header values. Types other than the header array pass."""
    if not pa.types.is_list(data_type) or not pa.types.is_struct(data_type.value_type):
        return True
    return all(field.nullable for field in data_type.value_type if field.name == "value")
