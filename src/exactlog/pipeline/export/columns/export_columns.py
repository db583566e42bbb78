"""The columns of an export: those of the log, optionally with the value and the key decoded, and the date."""

from collections.abc import Callable, Iterator
from functools import cached_property
from typing import TYPE_CHECKING, Final

from msgspec import Struct

from exactlog.pipeline.export.columns.names import DATE, DECODED_KEY, FLAT_NAMES, SOURCE_OP, SOURCE_TIME, flat_name
from exactlog.pipeline.schema import COLUMNS, arrow_schema, spark_type
from exactlog.pipeline.typed.registry.plan import RegistryPlan
from exactlog.pipeline.typed.value_conventions import PLAIN, ValueFormat
from exactlog.pipeline.typed.value_schema import CORRUPT, CORRUPT_KEY, DDL_HINT, DELETED, ValueSchemaError

if TYPE_CHECKING:
    import pyarrow as pa
    from pyspark.sql import SparkSession
    from pyspark.sql.types import DataType, StructType

    from exactlog.pipeline.typed.records import RecordDecoder, TypedRows
    from exactlog.pipeline.typed.registry.keys import KeyDecoder
    from exactlog.schemas.values.lookup import SchemaLookup

LEFT_OUT: Final = frozenset({"row_seq", "control"})
"""Not exported: `row_seq` restarts with each run, and `control` is always false because markers are left out."""

_UNSUPPORTED: Final = ("interval", "void", "variant", "char(", "varchar(")


class ExportColumns(Struct, frozen=True, dict=True):
    """The columns of an export, and how its tasks build them. Spark pickles it for the workers.

    Attributes:
        read_schema: the columns read from the log, for Arrow.
        read_type: the same columns, for Spark.
        written_type: the columns written, including the date if files are partitioned by it.
        value_type: the type that values are parsed into. None keeps them as bytes.
        value_format: how the values are written.
        is_flat: whether the fields are top-level columns. Otherwise they are in the struct `value`.
        is_inferred: whether `value_type` was inferred or came from a registry.
        value_registry: the schemas of the values, if they have schema ids.
        key_registry: the same for the keys.
        open_lookup: returns the registry, if the export uses one.
        has_binary_floats: see `convert_rows`.
        unchanged: the columns that a transform passes on as they are, or None without a transform.
        decode_events: decodes a mirror's events by their own declarations.
        retype_rows: converts the rows of a stored file. With it, `ExportTarget.open` allows any change of a type.
    """

    read_schema: "pa.Schema"
    read_type: "StructType"
    written_type: "StructType"
    value_type: "StructType | None"
    value_format: ValueFormat = PLAIN
    is_flat: bool = False
    is_inferred: bool = False
    value_registry: RegistryPlan | None = None
    key_registry: RegistryPlan | None = None
    open_lookup: "Callable[[], SchemaLookup] | None" = None
    has_binary_floats: bool = False
    unchanged: frozenset[str] | None = None
    decode_events: "Callable[[pa.RecordBatch, ExportColumns], TypedRows] | None" = None
    retype_rows: "Callable[[pa.Table, ExportColumns], pa.Table] | None" = None

    @property
    def is_transformed(self) -> bool:
        return self.unchanged is not None

    def has(self, *names: str) -> bool:
        """Return whether the table has these columns of the log, or `DATE`, with their own values."""
        present = self.written_type.names if self.unchanged is None else self.unchanged
        return all(self.name_of(name) in present for name in names)

    @property
    def partition_by(self) -> list[str]:
        return [self.name_of(DATE)] if self.has(DATE) else []

    @cached_property
    def arrow_schema(self) -> "pa.Schema":
        """The written columns, for Arrow."""
        return arrow_schema(self.written_type)

    def name_of(self, name: str) -> str:
        """Return the written name of a column of the log, or of `DATE`."""
        return flat_name(name) if self.is_flat else name

    def decode(self, rows: "pa.RecordBatch") -> "TypedRows":
        """Decode the values in rows of `read_schema`."""
        if self.decode_events is not None:
            return self.decode_events(rows, self)
        return self._decoder.decode(rows.column("value"), rows.column("headers"))

    def build(self, rows: "pa.RecordBatch", typed: "TypedRows | None" = None) -> "pa.RecordBatch":
        """Turn rows of `read_schema` into the written columns without the date. `typed` saves the decoding."""
        import pyarrow as pa  # noqa: PLC0415  optional dependency

        if self.value_type is None:
            return rows
        columns = {self.name_of(name): rows.column(name) for name in rows.schema.names if name != "value"}
        typed = typed or self.decode(rows)
        if typed.events is not None:
            columns |= {SOURCE_OP: typed.events.field("op"), SOURCE_TIME: typed.events.field("time")}
        if self._keys is not None:
            columns[DECODED_KEY], columns[CORRUPT_KEY] = self._keys.decode(rows.column("key"), rows.column("headers"))
        if self.is_flat:
            columns |= zip(self.value_type.names, typed.columns, strict=True)
        else:
            fields, is_null = list(self.arrow_schema.field("value").type), rows.column("value").is_null()
            columns["value"] = pa.StructArray.from_arrays(typed.columns, fields=fields, mask=is_null)
        columns |= {CORRUPT: typed.corrupt, DELETED: typed.is_deleted}
        schema = pa.schema([field for field in self.arrow_schema if field.name != self.name_of(DATE)])
        return pa.RecordBatch.from_arrays([columns[field.name].cast(field.type) for field in schema], schema=schema)

    def convert(self, rows: "pa.Table | pa.RecordBatch") -> "pa.Table | pa.RecordBatch":
        """Convert the rows of a stored file to the written columns without the date.

        Raises:
            DigitsLostError: a stored number does not fit its wider type.
        """
        import pyarrow as pa  # noqa: PLC0415  optional dependency

        from exactlog.pipeline.export.columns.evolution import convert_rows  # noqa: PLC0415  needs Arrow

        schema = pa.schema([field for field in self.arrow_schema if field.name != self.name_of(DATE)])
        return convert_rows(rows, schema, has_binary_floats=self.has_binary_floats)

    def value_fields(self, rows: "pa.Table") -> "dict[str, pa.ChunkedArray]":
        """Return the fields of the values in written rows, whether the table is flat or not."""
        assert self.value_type is not None, "the values are decoded"
        if self.is_flat:
            return {name: rows[name] for name in self.value_type.names if name in rows.column_names}
        return dict(zip(rows["value"].type.names, rows["value"].flatten(), strict=True))

    def with_value_fields(self, rows: "pa.Table", fields: "dict[str, pa.ChunkedArray]") -> "pa.Table":
        """Replace some fields of the values in written rows."""
        import pyarrow as pa  # noqa: PLC0415  optional dependency

        if not self.is_flat:
            members = {name: cells.combine_chunks() for name, cells in (self.value_fields(rows) | fields).items()}
            is_null = rows["value"].is_null().combine_chunks()
            fields = {"value": pa.StructArray.from_arrays(members.values(), list(members), mask=is_null)}
        return pa.table({name: fields.get(name, rows[name]) for name in rows.column_names})

    def is_corrupt(self, rows: "pa.Table | pa.RecordBatch") -> "pa.Array | pa.ChunkedArray":
        """Mark the written rows whose value did not fit the schema."""
        import pyarrow as pa  # noqa: PLC0415  optional dependency

        return rows.column(CORRUPT).is_valid() if CORRUPT in rows.schema.names else pa.repeat(False, len(rows))  # noqa: FBT003

    def is_deleted(self, rows: "pa.Table | pa.RecordBatch") -> "pa.Array | pa.ChunkedArray":
        """Mark the written rows that delete their key. Such a row deletes it even if it is also corrupt."""
        import pyarrow.compute as pc  # noqa: PLC0415  optional dependency

        if DELETED in rows.schema.names:
            return rows.column(DELETED)
        return pc.and_not(rows.column("value").is_null(), self.is_corrupt(rows))

    def require_fit(self, rows: "pa.RecordBatch", *, hint: str) -> None:
        """Raise `ValueSchemaError` if an inferred type has made a cell NULL. See `RecordDecoder.require_fit`."""
        if self.is_inferred and self.value_type is not None and rows.column(CORRUPT).null_count < len(rows):
            topics = rows.filter(rows.column(CORRUPT).is_valid()).column(self.name_of("topic")).unique().to_pylist()
            self._decoder.require_fit(rows.column(CORRUPT), where=f"topic {' or '.join(topics)}", hint=hint)

    def corrupt_example(self, rows: "pa.Table | pa.RecordBatch") -> str | None:
        """Show the first corrupt value of the written rows, and say why it does not fit. Return None if none is."""
        if self.value_type is None or rows.column(CORRUPT).null_count == rows.num_rows:
            return None
        return self._decoder.explain_first(rows.column(CORRUPT), rows.column(self.name_of("headers")))

    def key_warning(self) -> str | None:
        """Describe the corrupt keys that `build` has met, or return None if there were none."""
        return None if self._keys is None else self._keys.warning()

    @cached_property
    def _keys(self) -> "KeyDecoder | None":
        if self.key_registry is None or DECODED_KEY not in self.written_type.names:
            return None
        from exactlog.pipeline.typed.registry.keys import KeyDecoder  # noqa: PLC0415  needs Arrow

        return KeyDecoder(self.arrow_schema.field(DECODED_KEY).type, self.value_format, self.key_registry)

    @cached_property
    def _decoder(self) -> "RecordDecoder":
        from exactlog.pipeline.typed.records import RecordDecoder  # noqa: PLC0415  needs Arrow

        assert self.value_type is not None, "else there is nothing to decode"
        return RecordDecoder(
            arrow_schema(self.value_type),
            self.value_format,
            is_inferred=self.is_inferred,
            registry=self.value_registry,
        )


def export_columns(
    value_type: "StructType | None",
    *,
    is_by_date: bool,
    value_format: ValueFormat = PLAIN,
    is_flat: bool = False,
    is_inferred: bool = False,
    key_type: "DataType | None" = None,
    keeps_events: bool = False,
) -> ExportColumns:
    """Build the columns of an export. `ExportColumns` describes the other arguments.

    Args:
        key_type: adds `DECODED_KEY`.
        keeps_events: adds `SOURCE_OP` and `SOURCE_TIME`, if the values are change events.

    Raises:
        ValueSchemaError: a field has an unsupported type, or the name of another column.
    """
    from pyspark.sql.types import BinaryType, BooleanType, DateType, StringType, StructField, StructType, TimestampType  # noqa: PLC0415  optional

    read_type = StructType([StructField(each.name, spark_type(each)) for each in COLUMNS if each.name not in LEFT_OUT])
    fields = [*read_type.fields, *([StructField(DATE, DateType())] if is_by_date else [])]
    if value_type is None:
        return ExportColumns(arrow_schema(read_type), read_type, StructType(fields), None, is_inferred=is_inferred)
    marks = [StructField(CORRUPT, BinaryType())]
    if is_flat or value_format.unwrap is not None:  # Otherwise a NULL in `value` marks a tombstone.
        marks.append(StructField(DELETED, BooleanType()))
    if keeps_events and value_format.unwrap is not None:
        marks += [StructField(SOURCE_OP, StringType()), StructField(SOURCE_TIME, TimestampType())]
    if key_type is not None:
        marks += [StructField(DECODED_KEY, key_type), StructField(CORRUPT_KEY, BinaryType())]
    index = read_type.names.index("value")
    if is_flat:
        _reject_reserved_names(value_type)
        del fields[index]
        fields = [*value_type, *marks, *(StructField(flat_name(field.name), field.dataType) for field in fields)]
    else:
        fields[index : index + 1] = [StructField("value", value_type), *marks]
    columns = ExportColumns(
        arrow_schema(read_type), read_type, StructType(fields), value_type, value_format, is_flat, is_inferred
    )
    _ = columns._decoder  # noqa: SLF001  This rejects unsupported types before any task starts.
    return columns


def _reject_reserved_names(value_type: "StructType") -> None:
    if taken := next((name for name in value_type.names if name.lower() in FLAT_NAMES), None):
        raise ValueSchemaError(
            f"the field {taken} has the name of a column that a flat table adds",
            hint="Export without flatten, or give the schema as DDL without that field.",
        )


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
    unfit = unsupported_type(value_type)
    if unfit is not None:
        raise ValueSchemaError(
            f"the value schema has a field of type {unfit}, which Delta and Parquet tables do not support",
            hint="Read it as STRING.",
        )
    return value_type


def unsupported_type(data_type: "DataType") -> str | None:
    """Return the first type within a type that a table cannot hold, if there is one."""
    return next((kind for kind in _types_in(data_type) if kind.startswith(_UNSUPPORTED)), None)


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
