"""The names of the log's columns in a flat table, where the fields of the value take the plain names.

They never depend on the fields, because a table gains fields later and its columns cannot be renamed.
"""

from collections.abc import Collection
from typing import Final

from exactlog.pipeline.schema import COLUMN_NAMES
from exactlog.pipeline.typed.value_schema import CORRUPT, CORRUPT_KEY, DELETED

DATE: Final = "date"
"""The partition column: the UTC day of the timestamp."""

DECODED_KEY: Final = "_decoded_key"
"""The key as its schema describes it. The column of its bytes stays, because those identify a row of an upsert."""

SOURCE_OP: Final = "_source_op"
SOURCE_TIME: Final = "_source_time"
"""The `op` and the `source.ts_ms` of a change event, in an export without upserts."""

TRANSFORM_INPUT: Final = "exactlog.input.v1"
"""The metadata key, in a table's column, with the transform's input schema when the column was added."""

_IRREGULAR: Final = {
    DATE: "record_date",  # Readers of Parquet directories skip a directory that starts with an underscore.
    "partition": "_log_partition",  # Iceberg reserves `_partition`.
}


def flat_name(name: str) -> str:
    """Return the name that a log column or `DATE` has in a flat table."""
    return _IRREGULAR.get(name, f"_{name}")


FLAT_NAMES: Final = frozenset(
    {CORRUPT, DELETED, DECODED_KEY, CORRUPT_KEY, SOURCE_OP, SOURCE_TIME, *map(flat_name, (*COLUMN_NAMES, DATE))}
    - {"_value"}
)
"""The columns of a flat table that are not fields of the value."""


def is_flat(column_names: Collection[str]) -> bool:
    return flat_name("offset") in column_names
