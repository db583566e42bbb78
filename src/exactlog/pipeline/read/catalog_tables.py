"""Carries the options of `CREATE TABLE ... USING exactlog` to the queries of the table.

Spark passes a table's options to a Python data source only when it creates the table. A query gets just the stored
schema. So the options are stored in that schema, as the metadata of its last column.
"""

import re
from collections.abc import Mapping
from typing import TYPE_CHECKING, Final

from exactlog.pipeline.errors import VIEW_HINT, InvalidOptionError
from exactlog.pipeline.typed.value_schema import CORRUPT, ValueSchemaError, is_inferred

if TYPE_CHECKING:
    from pyspark.sql.types import StructType

_METADATA_KEY: Final = "exactlog.options"
_OPTION_PREFIX: Final = "option."
_SOURCES: Final = frozenset({"path", "bootstrap", "kafka.bootstrap.servers"})
_SECRET_NAME: Final = re.compile(r"^kafka\.sasl\.|password|user\.info|\.key(\.pem)?$")
_URL_WITH_LOGIN: Final = re.compile(r"://.*@")


def is_table_creation(options: Mapping[str, str]) -> bool:
    """Return whether Spark has passed the properties of a new table, such as its provider and owner, as options."""
    return "provider" in options


def table_schema(properties: Mapping[str, str]) -> "StructType":
    """Return the schema of a new table, with its options in it. Raises `InvalidOptionError` or `ValueSchemaError`."""
    import pyarrow as pa  # noqa: PLC0415  only the creation of a table needs these
    from pyspark.sql.pandas.types import from_arrow_schema  # noqa: PLC0415

    from exactlog.pipeline.read.read_options import parse_read_options  # noqa: PLC0415
    from exactlog.pipeline.read.row_layout import RowLayout, default_schema  # noqa: PLC0415
    from exactlog.pipeline.typed.ddl import parse_fields  # noqa: PLC0415

    options = {
        name.removeprefix(_OPTION_PREFIX): text for name, text in properties.items() if name.startswith(_OPTION_PREFIX)
    }
    if "location" in properties:
        options["path"] = properties["location"]
    _reject_logins(options)
    parsed = parse_read_options(options, is_stream=None)
    columns = pa.schema(parse_fields(default_schema(parsed)))
    if is_inferred(parsed.value_schema) and CORRUPT not in columns.names:
        raise ValueSchemaError(
            "cannot infer the columns of the table, because its topics have no records",
            hint="Give valueSchema as DDL, or create the table after the first record.",
        )
    RowLayout(columns, parsed)  # This rejects a table that no query could read.
    schema = from_arrow_schema(columns, prefer_timestamp_ntz=True)
    schema.fields[-1].metadata = {_METADATA_KEY: options}
    return schema


def with_table_options(options: Mapping[str, str], schema: "StructType") -> Mapping[str, str]:
    """Add a table's options to those of a query, unless the query names its own source."""
    if _SOURCES.intersection(map(str.lower, options)):
        return options
    stored = [field.metadata[_METADATA_KEY] for field in schema if _METADATA_KEY in field.metadata]
    return {**stored[0], **options} if stored else options


def _reject_logins(options: Mapping[str, str]) -> None:
    """Keep secrets out of the metadata, because Spark copies it into every file that is written from the table."""
    for name, text in options.items():
        if _SECRET_NAME.search(name) or _URL_WITH_LOGIN.search(text):
            raise InvalidOptionError(
                f"a table cannot store the login in {name}, because its options are visible in its schema",
                hint=VIEW_HINT,
            )
