"""Converts the rows of a typed write to the keys, JSON values and timestamps of records."""

from typing import Final

import pyarrow as pa

from exactlog.pipeline.session_zone import warn_of_zoneless_options
from exactlog.pipeline.typed.advice import shortened
from exactlog.pipeline.typed.encode import encode_rows
from exactlog.pipeline.typed.record_times import lacks_zone, record_times
from exactlog.pipeline.typed.value_conventions import ValueFormat
from exactlog.pipeline.write.encode import InvalidRowError
from exactlog.pipeline.write.write_options import WriteOptions

_ISO_IN_UTC: Final = ValueFormat(time_zone="UTC")


def typed_records(rows: pa.RecordBatch, options: WriteOptions) -> pa.RecordBatch:
    """Return the columns `key`, `value` and, with a timestamp column, `timestamp`. Raises `InvalidRowError`."""
    records = encode_rows(rows, key_column=options.key_column)
    name = options.timestamp_column
    if name is None:
        return records

    def error(index: int, problem: str) -> InvalidRowError:
        row = shortened(records["value"][index].as_py().decode())  # The rows of a DataFrame have no numbers.
        return InvalidRowError(
            f"the row {row} has {problem} in the timestamp column {name}",
            hint="Filter such rows out, or give them a time with coalesce or to_timestamp. Text must be ISO 8601.",
        )

    if lacks_zone(rows[name]):
        warn_of_zoneless_options(["timestampColumn"])
    return records.append_column("timestamp", record_times(rows[name], _ISO_IN_UTC, error))
