"""Converts the columns of an export to an Iceberg schema, whose fields are identified by numbers and not by names."""

from collections.abc import Collection, Iterator, Sequence
from functools import partial
from itertools import count
from typing import Final

from pyiceberg import types as iceberg
from pyiceberg.partitioning import PARTITION_FIELD_ID_START, PartitionField, PartitionSpec
from pyiceberg.schema import Schema, assign_fresh_schema_ids
from pyiceberg.transforms import DayTransform, IdentityTransform, MonthTransform, TimeTransform
from pyspark.sql import types as spark

from exactlog.pipeline.export.table.files import FileLayout
from exactlog.pipeline.export.table.periods import Period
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
_SPARK_SCALARS: Final[dict[iceberg.IcebergType, spark.DataType]] = {
    _SCALARS[kind().simpleString()]: kind()
    for kind in (
        spark.BooleanType,
        spark.IntegerType,
        spark.LongType,
        spark.FloatType,
        spark.DoubleType,
        spark.StringType,
        spark.BinaryType,
        spark.DateType,
        spark.TimestampType,
        spark.TimestampNTZType,
    )
}
_TRANSFORMS: Final[dict[str, TimeTransform[object]]] = {"day": DayTransform(), "month": MonthTransform()}


def iceberg_schema(
    columns: spark.StructType,
    stored: Sequence[iceberg.NestedField] = (),
    last_id: int = 0,
    renewed: Collection[str] = (),
) -> Schema:
    """Build the schema of the columns. Raise `ValueSchemaError` if Iceberg lacks one of their types.

    Args:
        columns: the wanted columns.
        stored: the columns whose fields keep their ids, comments and NOT NULL.
        last_id: the highest id that the table has ever used.
        renewed: the columns that get a new id nevertheless.
    """
    ids = count(last_id + 1)
    fields = _fields(columns, stored, ids)
    for index, field in enumerate(fields):
        if field.name in renewed:
            fields[index] = assign_fresh_schema_ids(Schema(field), ids.__next__).fields[0]
    return Schema(*fields)


def spark_columns(fields: Sequence[iceberg.NestedField], recorded: spark.StructType) -> spark.StructType:
    """Describe a table's columns. A recorded column counts if it still fits, because Iceberg has fewer integer types.

    Raises:
        ValueSchemaError: Spark lacks one of the types.
    """
    columns = spark.StructType()
    for field in fields:
        known = recorded[field.name] if field.name in recorded.names else None
        if known is not None and _type(known.dataType, field.field_type, count()) == field.field_type:
            columns.add(known)
        else:
            columns.add(
                field.name, _spark_type(field.field_type, field.name), metadata=known.metadata if known else None
            )
    return columns


def is_promotion(stored: spark.DataType, wanted: spark.DataType, *, has_binary_floats: bool) -> bool:
    """Return whether readers widen the stored files to the values that a rewrite would give. See `convert_rows`."""
    check = partial(is_promotion, has_binary_floats=has_binary_floats)
    if isinstance(stored, spark.StructType) and isinstance(wanted, spark.StructType):
        return all(check(field.dataType, wanted[field.name].dataType) for field in stored)
    if isinstance(stored, spark.ArrayType) and isinstance(wanted, spark.ArrayType):
        return check(stored.elementType, wanted.elementType)
    if isinstance(stored, spark.MapType) and isinstance(wanted, spark.MapType):
        return check(stored.valueType, wanted.valueType)
    if isinstance(stored, spark.DecimalType) and isinstance(wanted, spark.DecimalType):
        return stored.scale == wanted.scale
    if isinstance(stored, spark.FloatType) and isinstance(wanted, spark.DoubleType):
        return has_binary_floats
    return stored == wanted or (isinstance(stored, spark.IntegralType) and isinstance(wanted, spark.IntegralType))


def partition_spec(schema: Schema, layout: FileLayout) -> PartitionSpec:
    """Partition as the layout does. The date column becomes `day(timestamp)`, which has the same values."""
    ids = {field.name: field.field_id for field in schema.fields}
    periods = {layout.names.date: Period("day", layout.names.timestamp)} | {each.name: each for each in layout.periods}
    fields = []
    for number, name in enumerate(layout.partition_by, PARTITION_FIELD_ID_START):
        if period := periods.get(name):
            fields.append(PartitionField(ids[period.source], number, _TRANSFORMS[period.unit], period.name))
        else:
            fields.append(PartitionField(ids[name], number, IdentityTransform(), name))
    return PartitionSpec(*fields)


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
        if old is None:
            fields.append(iceberg.NestedField(next(ids), field.name, _type(field.dataType, None, ids), required=False))
        else:
            fields.append(old.model_copy(update={"field_type": _type(field.dataType, old.field_type, ids)}))
    return fields


def _type(wanted: spark.DataType, stored: iceberg.IcebergType | None, ids: Iterator[int]) -> iceberg.IcebergType:
    match wanted, stored:
        case spark.StructType(), _:
            return iceberg.StructType(*_fields(wanted, getattr(stored, "fields", ()), ids))
        case spark.ArrayType(), iceberg.ListType():
            element = _type(wanted.elementType, stored.element_type, ids)
            return iceberg.ListType(stored.element_id, element, element_required=stored.element_required)
        case spark.ArrayType(), _:
            return iceberg.ListType(next(ids), _type(wanted.elementType, None, ids), element_required=False)
        case spark.MapType(), iceberg.MapType():
            key, value = _type(wanted.keyType, stored.key_type, ids), _type(wanted.valueType, stored.value_type, ids)
            return iceberg.MapType(stored.key_id, key, stored.value_id, value, value_required=stored.value_required)
        case spark.MapType(), _:
            key, value = _type(wanted.keyType, None, ids), _type(wanted.valueType, None, ids)
            return iceberg.MapType(next(ids), key, next(ids), value, value_required=False)
        case spark.DecimalType(), _:
            return iceberg.DecimalType(wanted.precision, wanted.scale)
        case _ if wanted.simpleString() in _SCALARS:
            return _SCALARS[wanted.simpleString()]
        case _:
            raise ValueSchemaError(f"Iceberg has no type for {wanted.simpleString()}", hint="Read it as STRING.")


def _spark_type(stored: iceberg.IcebergType, name: str) -> spark.DataType:
    match stored:
        case iceberg.StructType():
            return spark_columns(stored.fields, spark.StructType())
        case iceberg.ListType():
            return spark.ArrayType(_spark_type(stored.element_type, name))
        case iceberg.MapType():
            return spark.MapType(_spark_type(stored.key_type, name), _spark_type(stored.value_type, name))
        case iceberg.DecimalType():
            return spark.DecimalType(stored.precision, stored.scale)
        case _ if stored in _SPARK_SCALARS:
            return _SPARK_SCALARS[stored]
        case _:
            raise ValueSchemaError(
                f"the export cannot write the type {stored} of the table's field {name}", hint="Use STRING or BINARY."
            )
