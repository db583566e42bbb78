"""Spark schemas for the log's columns. They are built without DDL, because PySpark needs a JVM to parse it."""

from pyspark.sql.types import (
    ArrayType,
    BinaryType,
    BooleanType,
    IntegerType,
    LongType,
    StringType,
    StructField,
    StructType,
    TimestampType,
)

from exactlog.pipeline.schema import COLUMN_NAMES, COLUMNS

HEADERS = ArrayType(StructType([StructField("name", StringType()), StructField("value", BinaryType())]))
_TYPES = {
    "binary": BinaryType(),
    "string": StringType(),
    "int": IntegerType(),
    "bigint": LongType(),
    "timestamp": TimestampType(),
    "boolean": BooleanType(),
    "array<struct<name:string,value:binary>>": HEADERS,
}
_BY_NAME = {column.name: _TYPES[column.spark_type] for column in COLUMNS}


def schema_of(*names):
    """Return the schema of these columns, or of all columns if none is named."""
    return StructType([StructField(name, _BY_NAME[name]) for name in names or COLUMN_NAMES])
