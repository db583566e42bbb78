"""The columns of one read, and how a task builds them.

With `valueSchema`, the columns are the fields of the value, then `_corrupt_record`, then `_is_deleted` if change
events are unwrapped, then the log's columns without `value`.
"""

from collections.abc import Collection, Iterator, Sequence
from typing import TYPE_CHECKING

from msgspec.structs import replace
from pyspark.sql.types import BinaryType, StructField, StructType

from exactlog.pipeline.errors import InvalidOptionError
from exactlog.pipeline.read.arrow_rows import read_rows
from exactlog.pipeline.read.lost_records import GuardedSource
from exactlog.pipeline.read.read_options import ReadOptions
from exactlog.pipeline.read.source import Slice, Source
from exactlog.pipeline.schema import COLUMNS, KAFKA_COLUMNS, Column, arrow_schema, check_schema, ddl_of
from exactlog.pipeline.typed.value_schema import (
    CORRUPT,
    DELETED,
    ValueSchemaError,
    corrupt_message,
    is_inferred,
    log_column_name,
    quote,
    split_fields,
)
from exactlog.pipeline.worker_warnings import warn_from_worker

if TYPE_CHECKING:
    import pyarrow as pa

    from exactlog.pipeline.typed.records import RecordDecoder


def default_schema(options: ReadOptions) -> str:
    """Return the DDL of a read that has no schema of its own. Raises `ValueSchemaError`."""
    columns = [column for column in _log_columns(options) if options.include_headers or column.name != "headers"]
    if options.value_schema is None:
        return ddl_of(columns)
    fields = split_fields(_sampled_ddl(options) if is_inferred(options.value_schema) else options.value_schema)
    typed = ", ".join(f"{quote(name)} {text}" for name, text in fields.items())
    return f"{typed}, {ddl_of(list(_beside_fields(columns, fields, options).values()))}"


class RowLayout:
    """The validated columns of a read. Spark pickles it for the workers.

    Attributes:
        log_names: the log's columns that must be read.

    Args:
        nulls: log columns that are NULL instead of being read.

    Raises:
        InvalidSchemaError, ValueSchemaError: the schema does not match the options.
    """

    def __init__(self, schema: StructType, options: ReadOptions, *, nulls: Collection[str] = ()) -> None:
        self._schema = schema
        self._options = options
        field_names = _field_names(schema, options)
        self._value_type = StructType([field for field in schema if field.name in field_names])
        others = StructType([field for field in schema if field.name not in field_names])
        columns = {column.name: column for column in _log_columns(options)}
        if field_names:
            columns = _beside_fields(_log_columns(options), field_names, options)
        if others.fields or not field_names:
            check_schema(others, list(columns.values()))
        self._origins = {column.name: name for name, column in columns.items() if name not in nulls}
        read = [
            StructField(self._origins[field.name], field.dataType, field.nullable)
            for field in others
            if self._origins.get(field.name, CORRUPT) not in {CORRUPT, DELETED}
        ]
        if field_names:
            _check_value_type(self._value_type)
            read.append(StructField("value", BinaryType()))
            self._decoder()  # This rejects unsupported types before any task starts.
        self._read_type = StructType(read or [StructField("key", BinaryType())])
        self.log_names = tuple(self._read_type.names)

    def read(self, source: Source, pieces: Sequence[Slice]) -> "Iterator[pa.RecordBatch]":
        """Yield the rows of the slices."""
        import pyarrow as pa  # noqa: PLC0415  optional dependency

        schema = arrow_schema(self._schema)
        guarded = GuardedSource(source, fail_on_data_loss=self._options.fail_on_data_loss)
        decoder = self._decoder() if self._value_type.fields else None
        corrupt_count, example = 0, b""
        for batch in read_rows(guarded, pieces, arrow_schema(self._read_type)):
            read = dict(zip(batch.schema.names, batch.columns, strict=True))
            columns = {}
            if decoder is not None:
                typed = decoder.decode(read["value"])
                columns = dict(zip(self._value_type.names, typed.columns, strict=True))
                read |= {CORRUPT: typed.corrupt, DELETED: typed.is_deleted}
                if corrupt := typed.corrupt.drop_null():
                    corrupt_count, example = corrupt_count + len(corrupt), example or corrupt[0].as_py()
            columns |= {name: read[origin] for name, origin in self._origins.items() if origin in read}
            arrays = [columns[f.name] if f.name in columns else pa.nulls(batch.num_rows, f.type) for f in schema]
            yield pa.RecordBatch.from_arrays(arrays, schema=schema)
        if decoder is not None and corrupt_count and self._options.warns_on_corrupt:
            where = f"topic {pieces[0].topic}, partition {pieces[0].partition}"
            warn_from_worker(corrupt_message(corrupt_count, decoder.explain(example), where=where))

    def _decoder(self) -> "RecordDecoder":
        from exactlog.pipeline.typed.records import RecordDecoder  # noqa: PLC0415  only typed reads need it

        schema, options = arrow_schema(self._value_type), self._options
        return RecordDecoder(schema, options.value_format, is_inferred=is_inferred(options.value_schema))


def _log_columns(options: ReadOptions) -> Sequence[Column]:
    return KAFKA_COLUMNS if options.has_kafka_columns else COLUMNS


def _beside_fields(columns: Sequence[Column], field_names: Collection[str], options: ReadOptions) -> dict[str, Column]:
    """Return the columns of a typed read apart from the value's fields, by their name in the log."""
    if options.value_format.unwrap is not None:
        columns = [Column(DELETED, "boolean"), *columns]
    return {CORRUPT: Column(CORRUPT, "binary", is_nullable=True)} | {
        column.name: replace(column, name=log_column_name(column.name, field_names))
        for column in columns
        if column.name != "value"
    }


def _field_names(schema: StructType, options: ReadOptions) -> Collection[str]:
    """Return the names of the value's fields, and check that a typed read has at least one of them."""
    if options.value_schema is None:
        if stated := options.value_format.options():
            raise InvalidOptionError(f"{next(iter(stated))} needs valueSchema", hint="Set valueSchema to DDL or infer.")
        return ()
    names: Collection[str]
    if is_inferred(options.value_schema):
        names = schema.names[: schema.names.index(CORRUPT)] if CORRUPT in schema.names else ()
    else:
        names = split_fields(options.value_schema)
    found = [name for name in schema.names if name in names]
    if not found or len(found) != len(set(found)):
        raise ValueSchemaError(
            "the schema of the read must list at least one field of valueSchema, and none twice",
            hint="Give valueSchema as DDL, or leave the schema out.",
        )
    return names


def _check_value_type(value_type: StructType) -> None:
    if value_type != value_type.toNullable():
        raise ValueSchemaError(
            "the value schema declares a field NOT NULL, but a field is NULL if a value lacks it",
            hint="Remove NOT NULL and filter the rows instead.",
        )


def _sampled_ddl(options: ReadOptions) -> str:
    from exactlog.pipeline.read.inference import sample_fields  # noqa: PLC0415  only inference needs these
    from exactlog.pipeline.typed.shapes import fields_ddl  # noqa: PLC0415

    ddl = fields_ddl(sample_fields(replace(options, starting_version=None)), unknown="string")
    if not ddl:
        raise ValueSchemaError(
            "cannot infer the value schema: the sampled records hold no JSON object with a field",
            hint="Give valueSchema as DDL, or leave it out to read the values as bytes.",
        )
    return ddl
