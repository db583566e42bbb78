"""Converts the columns of an export to an Iceberg schema, whose fields are identified by numbers and not by names."""

from collections.abc import Iterator, Sequence
from itertools import count
from typing import Final

from pyiceberg import types as iceberg
from pyiceberg.partitioning import PARTITION_FIELD_ID_START, PartitionField, PartitionSpec
from pyiceberg.schema import Schema
from pyiceberg.transforms import DayTransform, IdentityTransform
from pyspark.sql import types as spark

from exactlog.pipeline.export.files import LogNames
from exactlog.pipeline.typed.value_schema import ValueSchemaError

_SCALARS: Final[dict[str, iceberg.IcebergType]] = {
    "boolean": iceberg.BooleanType(),
    "tinyint": iceberg.IntegerType(),
    "smallint": iceberg.IntegerType(),
    "int": iceberg.IntegerType(),
    "bigint": iceberg.LongType(),
    "float": iceberg.FloatType(),
    "double": iceberg.DoubleType(),
    "string": iceberg.StringType(),
    "binary": iceberg.BinaryType(),
    "date": iceberg.DateType(),
    "timestamp": iceberg.TimestamptzType(),
    "timestamp_ntz": iceberg.TimestampType(),
}


def iceberg_schema(columns: spark.StructType, stored: Sequence[iceberg.NestedField] = (), last_id: int = 0) -> Schema:
    """Build the schema of the columns. Raise `ValueSchemaError` if Iceberg lacks one of their types.

    Args:
        columns: the wanted columns.
        stored: the columns whose fields keep their ids.
        last_id: the highest id that the table has ever used.
    """
    return Schema(*_fields(columns, stored, count(last_id + 1)))


def partition_spec(schema: Schema, partition_by: Sequence[str], names: LogNames) -> PartitionSpec:
    """Partition by the columns. The date column becomes `day(timestamp)`, which has the same values."""
    ids = {field.name: field.field_id for field in schema.fields}
    return PartitionSpec(
        *(
            PartitionField(ids[names.timestamp], number, DayTransform(), f"{names.timestamp}_day")
            if name == names.date
            else PartitionField(ids[name], number, IdentityTransform(), name)
            for number, name in enumerate(partition_by, PARTITION_FIELD_ID_START)
        )
    )


def describe_spec(spec: PartitionSpec, schema: Schema) -> list[str]:
    """Name the partition fields as SQL does, such as `day(timestamp)`."""
    sources = [(str(field.transform), schema.find_column_name(field.source_id)) for field in spec.fields]
    return [str(name) if transform == "identity" else f"{transform}({name})" for transform, name in sources]


def _fields(
    wanted: spark.StructType, stored: Sequence[iceberg.NestedField], ids: Iterator[int]
) -> list[iceberg.NestedField]:
    by_name = {field.name: field for field in stored}
    fields = []
    for field in wanted:
        old = by_name.get(field.name)
        number = next(ids) if old is None else old.field_id
        kind = _type(field.dataType, None if old is None else old.field_type, ids)
        fields.append(
            iceberg.NestedField(number, field.name, kind, required=False, doc=None if old is None else old.doc)
        )
    return fields


def _type(wanted: spark.DataType, stored: iceberg.IcebergType | None, ids: Iterator[int]) -> iceberg.IcebergType:
    match wanted, stored:
        case spark.StructType(), _:
            return iceberg.StructType(*_fields(wanted, getattr(stored, "fields", ()), ids))
        case spark.ArrayType(), iceberg.ListType():
            element = _type(wanted.elementType, stored.element_type, ids)
            return iceberg.ListType(stored.element_id, element, element_required=False)
        case spark.ArrayType(), _:
            return iceberg.ListType(next(ids), _type(wanted.elementType, None, ids), element_required=False)
        case spark.MapType(), iceberg.MapType():
            key, value = _type(wanted.keyType, stored.key_type, ids), _type(wanted.valueType, stored.value_type, ids)
            return iceberg.MapType(stored.key_id, key, stored.value_id, value, value_required=False)
        case spark.MapType(), _:
            key, value = _type(wanted.keyType, None, ids), _type(wanted.valueType, None, ids)
            return iceberg.MapType(next(ids), key, next(ids), value, value_required=False)
        case spark.DecimalType(), _:
            return iceberg.DecimalType(wanted.precision, wanted.scale)
        case _ if wanted.simpleString() in _SCALARS:
            return _SCALARS[wanted.simpleString()]
        case _:
            raise ValueSchemaError(f"Iceberg has no type for {wanted.simpleString()}", hint="Read it as STRING.")
