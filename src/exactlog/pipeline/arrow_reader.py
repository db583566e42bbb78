"""Reads topics as Arrow batches in this process, with the reader of Spark's tasks and without Spark."""

import logging
from collections.abc import Iterator, Sequence
from datetime import date
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING, Final, Unpack

from exactlog.client.doubtful_arguments import warn_of_missing_zones
from exactlog.core.model.flags import check_flags
from exactlog.pipeline.connection import Connection
from exactlog.pipeline.errors import CHECKS, InvalidOptionError
from exactlog.pipeline.read.lost_records import ACCEPT_LOSS
from exactlog.pipeline.read.option_names import naming_options
from exactlog.pipeline.read.read_options import (
    Archives,
    TransactionWait,
    options_of_archives,
    options_of_log,
    options_of_wait,
    parse_read_options,
)
from exactlog.pipeline.schema import COLUMN_NAMES, EVENT_COLUMN_NAMES
from exactlog.pipeline.spark.spark_requirements import require_arrow
from exactlog.pipeline.typed.value_conventions import JOURNAL, ValueFormat, ValueFormatArguments
from exactlog.pipeline.typed.value_schema import CORRUPT, CORRUPT_KEY, DELETED, ValueSchemaError

if TYPE_CHECKING:
    import pyarrow as pa

_log = logging.getLogger("exactlog.pipeline")

_OWN_WORDS: Final = {
    ACCEPT_LOSS: "To continue without the missing records, pass fail_on_data_loss=False.",
    "timestampAsOf": "timestamp_as_of",
    "versionAsOf": "version_as_of",
    "waitForTransactions=false": "wait_for_transactions=False",
    "waitForTransactions": "wait_for_transactions",
}


def read_arrow(
    *,
    path: str | Path | None = None,
    bootstrap: str | Connection | None = None,
    topics: Sequence[str] = (),
    archives: Archives = None,
    schema: str | None = None,
    flatten: bool = False,
    columns: Sequence[str] | None = None,
    since: str | int | date | None = None,
    until: str | int | date | None = None,
    version_as_of: int | None = None,
    timestamp_as_of: str | int | None = None,
    fail_on_data_loss: bool = True,
    wait_for_transactions: TransactionWait = None,
    **value_format: Unpack[ValueFormatArguments],
) -> "pa.RecordBatchReader":
    """Return the records that are committed now, as a stream of Arrow batches for pandas, polars or DuckDB.

    The stream can be consumed once, and `read_all()` turns it into a table. Each partition is in offset order.

    Args:
        path: the data directory, partition directory or backup to read. Give this or `bootstrap`.
        bootstrap: the `host:port` of a Kafka-compatible broker to read.
        topics: the topics to read. The default is all except internal topics.
        archives: True reads each topic's archives and the topic as one log, and False only the topic. Without it, a
            read fails if it would omit archived records. Locations mean True, and say where moved archives are.
        schema: the type of the values, as DDL, `infer` or `registry`. `value` becomes a struct, and `_corrupt_record`
            holds the values that do not fit. None keeps values as bytes.
        flatten: whether the fields are top-level columns, as in a Spark read with `valueSchema`. `schema` then defaults
            to `infer`.
        columns: the columns to decode and return, in this order. Naming a field of the values implies `flatten`.
        since: read only the records whose timestamp is at or after this time: a `datetime`, a `date`, ISO 8601, epoch
            milliseconds or `-1h`. A time without a zone is in UTC.
        until: read only the records whose timestamp is before this time.
        version_as_of: read this version of each partition. Requires `path`.
        timestamp_as_of: read the log as it was at this time: ISO 8601, epoch milliseconds or `-1h`. Requires `path`.
        fail_on_data_loss: whether to fail if records are deleted before the stream reaches them.
        wait_for_transactions: how long to wait, such as `15m`, if an open transaction hides committed records. The
            read then fails. The default is a minute. False returns only the records before the transaction.
        value_format: how the values are written, as for `export_delta`. `unwrap="journal"` returns a row for each event
            of a topic of event journals.

    Raises:
        InvalidOptionError, ValueSchemaError: the arguments are invalid.
        OpenTransactionError: committed records are still hidden after `wait_for_transactions`.
        ExactlogError: the log cannot be read. The stream can raise it too.
    """
    check_flags(flatten=flatten, fail_on_data_loss=fail_on_data_loss)
    require_arrow()
    import pyarrow as pa  # noqa: PLC0415  optional dependency

    from exactlog.pipeline.read.batch_scan import BatchScan  # noqa: PLC0415  these need Arrow
    from exactlog.pipeline.read.row_layout import RowLayout, plan_columns  # noqa: PLC0415
    from exactlog.pipeline.typed.ddl import parse_fields  # noqa: PLC0415

    stated = ValueFormat(**value_format)
    fields = _fields_among(columns)
    if stated.unwrap == JOURNAL:
        fields = [name for name in fields if name not in EVENT_COLUMN_NAMES]
    is_untyped = schema is None and not flatten
    flatten = flatten or bool(fields)
    if schema is None and (flatten or not stated.is_default):
        schema = stated.implied_schema
    warn_of_missing_zones(since=since, until=until, timestamp_as_of=timestamp_as_of)
    named = {
        "valueSchema": schema,
        "since": since,
        "until": until,
        "versionAsOf": version_as_of,
        "timestampAsOf": timestamp_as_of,
        "failOnDataLoss": fail_on_data_loss,
    }
    given = {name: str(value) for name, value in named.items() if value is not None}
    given |= options_of_wait(wait_for_transactions) | options_of_archives(archives)
    with naming_options(_OWN_WORDS):
        options = parse_read_options(options_of_log(path, bootstrap, topics) | given | stated.options())
        try:
            ddl, plan = plan_columns(options, is_batch=True)
            available = pa.schema(parse_fields(ddl))
        except ValueSchemaError as error:
            if not (fields and is_untyped):
                raise
            hint = f"They have {', '.join(COLUMN_NAMES)}. For the fields of the values, pass schema."
            raise InvalidOptionError(f"the rows have no column {fields[0]}: {error}", hint=hint) from error
        layout = RowLayout(
            available, options, plan=plan, is_nested=not flatten, selected=columns, warn_once=cache(_log.warning)
        )
        scan = BatchScan(layout, options, warn=_log.warning)
        tasks = scan.plan()

    def batches() -> "Iterator[pa.RecordBatch]":
        with naming_options(_OWN_WORDS):
            yield from scan.read(tasks)

    return pa.RecordBatchReader.from_batches(layout.schema, batches())


def _fields_among(columns: Sequence[str] | None) -> list[str]:
    """Check `columns`, and return those that can only be fields of the values."""
    if columns is None:
        return []
    CHECKS.collection("columns", columns)
    if not columns or len(set(columns)) < len(columns):
        raise InvalidOptionError(f"columns must be a list of one or more different names, not {columns!r}")
    return [name for name in columns if name not in {*COLUMN_NAMES, CORRUPT, CORRUPT_KEY, DELETED}]
