"""Converts the Arrow batches of a DataFrame to the columns of records."""

from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING

from exactlog.pipeline.schema import arrow_schema
from exactlog.pipeline.write.write_options import WriteOptions, check_columns, column_name, is_ignored

if TYPE_CHECKING:
    import pyarrow as pa
    from pyspark.sql.types import StructType


def check_input_schema(schema: "StructType", options: WriteOptions) -> None:
    """Validate a DataFrame's columns. Raises `InvalidColumnsError` or `UnencodableTypeError`."""
    check_columns(((field.name, field.dataType.simpleString()) for field in schema.fields), options)
    if options.is_typed:
        from exactlog.pipeline.typed.encode import check_encodable  # noqa: PLC0415  only typed writes need it

        check_encodable(arrow_schema(schema))


def record_columns(rows: "Iterable[pa.RecordBatch]", options: WriteOptions) -> "Iterator[pa.RecordBatch]":
    """Yield batches that have only writable columns. The input must have passed `check_input_schema`."""
    if options.is_typed:
        from exactlog.pipeline.typed.encode import encode_rows  # noqa: PLC0415  only typed writes need it

        yield from (encode_rows(batch, key_column=options.key_column) for batch in rows)
        return
    for batch in rows:
        names = [column_name(name, options) for name in batch.schema.names]
        yield batch.rename_columns(names).select([name for name in names if not is_ignored(name, options)])
