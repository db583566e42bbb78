"""The columns of a topic in Spark.

Spark does not tell a Python data source which columns a query uses. To prune columns, pass a schema:
`spark.read.format("exactlog").schema("offset bigint, value binary")` reads only those two.

    key, value        as the producer sent them
    headers           in the order in which they were sent
    topic, partition, offset
    timestamp         in UTC; NULL if the record has none or Spark's type cannot hold it
    timestamp_type    CreateTime, or LogAppendTime if the broker set the timestamp
    producer_id, producer_epoch, sequence
                      NULL unless the producer was idempotent or transactional
    transactional     whether the record was written in a transaction
    control           whether the row is a transaction marker
    delta_version     the version of the partition's table that added the record; NULL if unknown
    origin_id         the writer that supplied a sequence for the append, otherwise the node
    row_seq           0, 1, 2 ... over the rows that the read returns from each partition, in offset order

A read with `subscribe`, `subscribePattern` or `assign` has the columns of Spark's Kafka source instead.
"""

from collections.abc import Sequence
from inspect import signature
from typing import TYPE_CHECKING, Final

from msgspec import Struct

from exactlog.core.model.errors import ExactlogError

if TYPE_CHECKING:
    import pyarrow as pa
    from pyspark.sql.types import DataType, StructType


class Column(Struct, frozen=True):
    """A column and its Spark type. `is_in_records` means that reading it requires decoding the records."""

    name: str
    spark_type: str
    is_in_records: bool = False
    is_nullable: bool = False


COLUMNS: Final = (
    Column("key", "binary", is_in_records=True, is_nullable=True),
    Column("value", "binary", is_in_records=True, is_nullable=True),
    Column("headers", "array<struct<name:string,value:binary>>", is_in_records=True),
    Column("topic", "string"),
    Column("partition", "int"),
    Column("offset", "bigint"),
    Column("timestamp", "timestamp", is_in_records=True, is_nullable=True),
    Column("timestamp_type", "string"),
    Column("producer_id", "bigint", is_nullable=True),
    Column("producer_epoch", "int", is_nullable=True),
    Column("sequence", "int", is_nullable=True),
    Column("transactional", "boolean"),
    Column("control", "boolean"),
    Column("delta_version", "bigint", is_nullable=True),
    Column("origin_id", "string", is_nullable=True),
    Column("row_seq", "bigint"),
)
"""All columns, in their default order."""

COLUMN_NAMES: Final = tuple(column.name for column in COLUMNS)

CODEC: Final = Column("__exactlog_codec", "int")
"""The compression codec of a record's batch. It is internal, and only a copy reads it.

The sink then keeps that codec, and also a missing or negative timestamp.
"""

VERSION_COLUMNS: Final = frozenset({"delta_version", "origin_id"})
"""The columns that require reading the delta commit of each version."""

KAFKA_COLUMNS: Final = (
    *(column for column in COLUMNS if column.name in {"key", "value", "topic", "partition", "offset", "timestamp"}),
    Column("timestampType", "int"),
    Column("headers", "array<struct<key:string,value:binary>>", is_in_records=True, is_nullable=True),
)
"""The columns of Spark's Kafka source. `headers` is NULL for a record without any."""

EVENT_COLUMNS: Final = (
    Column("journal_id", "string", is_nullable=True),
    Column("seq_nr", "bigint", is_nullable=True),
    Column("tags", "array<string>", is_nullable=True),
    Column("event_id", "string", is_nullable=True),
    Column("class_revision", "bigint", is_nullable=True),
    Column("metadata", "string", is_nullable=True),
)
"""The columns that `unwrap=journal` adds. They are NULL in the rows of a plain topic."""

EVENT_COLUMN_NAMES: Final = frozenset(column.name for column in EVENT_COLUMNS)

APPEND_COLUMN_NAMES: Final = frozenset({"key", "value", "headers", "topic", "partition", "offset", "timestamp"})
"""The columns of a record that `unwrap=journal` keeps."""


class InvalidSchemaError(ExactlogError):
    """The user's schema does not match the columns of a topic."""

    code = "invalid-schema"


def ddl_of(columns: Sequence[Column]) -> str:
    return ", ".join(f"`{column.name}` {column.spark_type}" for column in columns)


def spark_type(column: Column) -> "DataType":
    """Return a column's type without parsing DDL, which needs a JVM."""
    from pyspark.sql import types as t  # noqa: PLC0415  optional dependency

    header = t.StructType().add("name", t.StringType()).add("value", t.BinaryType())
    scalars = (t.BinaryType(), t.StringType(), t.IntegerType(), t.LongType(), t.TimestampType(), t.BooleanType())
    return next(each for each in (*scalars, t.ArrayType(header)) if each.simpleString() == column.spark_type)


def arrow_schema(schema: "StructType") -> "pa.Schema":
    """Convert a Spark schema to the Arrow schema in which Spark expects record batches."""
    from pyspark.sql.pandas.types import to_arrow_schema  # noqa: PLC0415  optional dependency

    takes_zone = "timezone" in signature(to_arrow_schema).parameters  # Before Spark 4.2, it always uses UTC.
    return to_arrow_schema(schema, timezone="UTC") if takes_zone else to_arrow_schema(schema)
