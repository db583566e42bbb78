"""Converts the Arrow batches of a DataFrame to the columns of records."""

from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING

from msgspec.structs import replace

from exactlog.pipeline.schema import arrow_schema
from exactlog.pipeline.write.write_options import AvroOptions, WriteOptions, check_columns, column_name, is_ignored
from exactlog.schemas.values.value_types import UnsupportedSchemaError

if TYPE_CHECKING:
    import pyarrow as pa
    from pyspark.sql.types import StructField, StructType


def check_input_schema(schema: "StructType", options: WriteOptions) -> None:
    """Validate a DataFrame's columns. Raises `InvalidColumnsError` or `UnencodableTypeError`."""
    check_columns(((field.name, field.dataType.simpleString()) for field in schema.fields), options)
    if options.is_typed:
        for field in schema.fields:
            _check_type(field)


def _check_type(field: "StructField") -> None:
    from pyspark.errors import PySparkException  # noqa: PLC0415  only typed writes need these
    from pyspark.sql.types import StructType  # noqa: PLC0415

    from exactlog.pipeline.typed.encode import UnencodableTypeError, check_encodable  # noqa: PLC0415

    try:
        check_encodable(arrow_schema(StructType([field])))
    except (PySparkException, UnencodableTypeError) as error:  # Spark cannot pass every type to Arrow.
        raise UnencodableTypeError(
            f"column {field.name} has the type {field.dataType.simpleString()}, which cannot be written as a value",
            hint="Cast it to a string.",
        ) from error


def with_registered_schema(schema: "StructType", options: WriteOptions) -> WriteOptions:
    """Register the schema of an Avro write. The driver does this before the first row, so tasks need no registry."""
    avro = options.avro
    if avro is None or avro.registered is not None:
        return options
    from exactlog.client.registry import RegistryClient  # noqa: PLC0415  only Avro writes need these
    from exactlog.pipeline.typed.registry.avro_rows import avro_schema_of  # noqa: PLC0415
    from exactlog.schemas.values.registration import latest, register  # noqa: PLC0415

    client, subject = RegistryClient(avro.registry), f"{options.topic}-value"
    if avro.schema == "latest":
        registered = latest(client, subject, hint="Leave avroSchema out to derive a schema from the columns.")
    else:
        registered = register(client, subject, avro.schema or avro_schema_of(arrow_schema(schema)))
    if registered.source.schema.type != "AVRO":
        raise UnsupportedSchemaError(
            f"schema {registered.id} has the type {registered.source.schema.type}, but the sink writes only Avro",
            hint="Write these records with `exactlog pipeline load`, or with one of Confluent's serializers.",
        )
    registered.encoder()  # This rejects an unusable schema before any task starts.
    return replace(options, avro=replace(avro, registered=registered))


def record_columns(rows: "Iterable[pa.RecordBatch]", options: WriteOptions) -> "Iterator[pa.RecordBatch]":
    """Yield batches that have only writable columns. It needs `check_input_schema` and `with_registered_schema`."""
    if options.is_typed:
        from exactlog.pipeline.typed.types_header_format import types_header  # noqa: PLC0415
        from exactlog.pipeline.write.typed_records import typed_records  # noqa: PLC0415  only typed writes need these

        if options.avro is None:
            for batch in rows:
                yield typed_records(batch, options).append_column("headers", types_header(batch))
        else:
            yield from _as_avro((typed_records(batch, options) for batch in rows), options.avro)
        return
    for batch in rows:
        names = [column_name(name, options) for name in batch.schema.names]
        yield batch.rename_columns(names).select([name for name in names if not is_ignored(name, options)])


def _as_avro(records: "Iterable[pa.RecordBatch]", avro: AvroOptions) -> "Iterator[pa.RecordBatch]":
    from exactlog.pipeline.typed.registry.avro_rows import with_avro_values  # noqa: PLC0415  only Avro writes need it

    assert avro.registered is not None, "the driver has registered the schema"
    encoder = avro.registered.encoder()
    return (with_avro_values(batch, encoder) for batch in records)
