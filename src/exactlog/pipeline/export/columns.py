"""The columns of an export: those of the log, optionally with the value parsed as JSON, and the date."""

from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

from msgspec import Struct

from exactlog.pipeline.export.tasks import DATE
from exactlog.pipeline.schema import COLUMNS, arrow_schema
from exactlog.pipeline.typed.value_schema import CORRUPT, DDL_HINT, quote
from exactlog.pipeline.typed.value_schema import ValueSchemaError as ValueSchemaError  # noqa: PLC0414  its released import path

if TYPE_CHECKING:
    import pyarrow as pa
    from pyspark.sql import Column, DataFrame, SparkSession
    from pyspark.sql.types import DataType, StructType

LEFT_OUT: Final = frozenset({"row_seq", "control"})
"""Not exported: `row_seq` restarts with each run, and `control` is always false because markers are left out."""

_UNSUPPORTED: Final = ("interval", "void", "variant", "char(", "varchar(")


class ExportColumns(Struct, frozen=True):
    """The columns of an export.

    Attributes:
        read_schema: the columns read from the log, for Arrow.
        read_type: the same columns, for Spark.
        written_type: the columns written, including `date` if files are partitioned by it.
        value_type: the type that values are parsed into. None keeps them as bytes.
    """

    read_schema: "pa.Schema"
    read_type: "StructType"
    written_type: "StructType"
    value_type: "StructType | None"

    @property
    def partition_by(self) -> list[str]:
        return [DATE] if DATE in self.written_type.fieldNames() else []


def export_columns(spark: "SparkSession", value_type: "StructType | None", *, is_by_date: bool) -> ExportColumns:
    """Build the columns of an export.

    Args:
        spark: the session that parses the log's types.
        value_type: the type of the JSON values. None keeps values as bytes.
        is_by_date: whether to add the `date` column.
    """
    from pyspark.sql.types import BinaryType, DateType, StructField, StructType  # noqa: PLC0415  optional dependency

    ddl = ", ".join(f"`{column.name}` {column.spark_type}" for column in COLUMNS if column.name not in LEFT_OUT)
    read_type = _parse(spark, ddl)
    fields = []
    for field in read_type.fields:
        if field.name == "value" and value_type is not None:
            fields += [StructField("value", value_type), StructField(CORRUPT, BinaryType())]
        else:
            fields.append(field)
    if is_by_date:
        fields.append(StructField(DATE, DateType()))
    return ExportColumns(arrow_schema(read_type), read_type, StructType(fields), value_type)


def parse_json_values(rows: "DataFrame", columns: ExportColumns) -> "DataFrame":
    """Parse the values as JSON in Spark's PERMISSIVE mode.

    Fields that do not parse become NULL, and `_corrupt_record` then holds the whole value. A NULL value stays NULL and
    is not corrupt. Top-level numbers and booleans are parsed as text and then cast, so that they may be quoted.
    """
    from pyspark.sql import functions as f  # noqa: PLC0415  optional dependency
    from pyspark.sql.types import StringType, StructField, StructType  # noqa: PLC0415

    from exactlog.pipeline.typed.repair import quoted_pattern  # noqa: PLC0415  needs Arrow

    assert columns.value_type is not None, "else there is nothing to parse"
    fields = columns.value_type.fields
    patterns = {field.name: quoted_pattern(field.type) for field in arrow_schema(columns.value_type)}
    as_parsed = [StructField(field.name, StringType()) if patterns[field.name] else field for field in fields]
    parsed_type = StructType([*as_parsed, StructField(CORRUPT, StringType())])
    options = {"mode": "PERMISSIVE", "columnNameOfCorruptRecord": CORRUPT}
    parsed = rows.withColumn("parsed", f.from_json(f.col("value").cast("string"), parsed_type, options))
    members: list[Column] = []
    problems = [f.col("parsed").isNull(), f.col(f"parsed.{CORRUPT}").isNotNull()]
    for field in fields:
        member = text = f.col(f"parsed.{quote(field.name)}")
        if patterns[field.name]:
            member = f.when(text.rlike(f"^(?:{patterns[field.name]})\\z"), text.try_cast(field.dataType))
            problems.append((text != "") & member.isNull())
        members.append(member.alias(field.name))
    value = f.when(f.col("value").isNotNull() & f.col("parsed").isNotNull(), f.struct(*members))
    corrupt = f.when(f.array_contains(f.array(*problems), True), f.col("value"))  # noqa: FBT003  an element
    by_name = {"value": value.alias("value"), CORRUPT: corrupt.alias(CORRUPT)}
    names = [name for name in columns.written_type.fieldNames() if name != DATE]
    return parsed.select(*(by_name.get(name, f.col(name)) for name in names))


def parse_value_type(spark: "SparkSession", schema: str) -> "StructType":
    """Parse the DDL of the JSON values. Raises `ValueSchemaError`."""
    value_type = _parse(spark, schema).toNullable()  # A field that a value lacks is always NULL.
    if not value_type.fields:
        raise ValueSchemaError(f"the schema {schema!r} of the values names no field")
    if CORRUPT in value_type.fieldNames():
        raise ValueSchemaError(
            f"the value schema contains {CORRUPT}, which the export adds as a separate column",
            hint="Leave it out of the schema.",
        )
    unfit = next((kind for kind in _types_in(value_type) if kind.startswith(_UNSUPPORTED)), None)
    if unfit is not None:
        raise ValueSchemaError(
            f"the value schema has a field of type {unfit}, which Delta and Parquet tables do not support",
            hint="Read it as STRING.",
        )
    return value_type


def _types_in(data_type: "DataType") -> Iterator[str]:
    from pyspark.sql.types import ArrayType, MapType, StructType  # noqa: PLC0415  optional dependency

    match data_type:
        case StructType():
            for field in data_type.fields:
                yield from _types_in(field.dataType)
        case ArrayType():
            yield from _types_in(data_type.elementType)
        case MapType():
            yield from _types_in(data_type.keyType)
            yield from _types_in(data_type.valueType)
        case _:
            yield data_type.simpleString()


def _parse(spark: "SparkSession", ddl: str) -> "StructType":
    from pyspark.errors import PySparkException  # noqa: PLC0415  optional dependency
    from pyspark.sql.types import StructType  # noqa: PLC0415

    assert spark is not None, "parsing DDL needs a running session"
    try:
        parsed = StructType.fromDDL(ddl)
    except PySparkException:
        parsed = None
    if not isinstance(parsed, StructType):
        raise ValueSchemaError(
            f"the schema {ddl!r} is not valid Spark DDL",
            hint=DDL_HINT,
        )
    return parsed
