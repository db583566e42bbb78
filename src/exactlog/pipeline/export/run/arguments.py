"""Turns the keyword arguments that all exports share into their settings. `export_delta` documents them."""

from collections.abc import Collection, Sequence
from pathlib import Path
from typing import Any, Unpack

from msgspec.structs import replace

from exactlog.core.model.flags import check_flags
from exactlog.pipeline.connection import Connection
from exactlog.pipeline.errors import InvalidOptionError
from exactlog.pipeline.export.columns.names import DATE, flat_name
from exactlog.pipeline.export.formats import table_format
from exactlog.pipeline.export.losses import accepted_losses
from exactlog.pipeline.export.options import TableArguments, TableOptions
from exactlog.pipeline.export.plan import BYTES_PER_WAVE_DEFAULT
from exactlog.pipeline.export.settings import ExportSettings, Transform
from exactlog.pipeline.export.table.partitioning import column_list
from exactlog.pipeline.metrics_server import parse_metrics_address
from exactlog.pipeline.read.kafka_connector import Connector
from exactlog.pipeline.read.read_options import options_of_log, options_of_wait, parse_read_options
from exactlog.pipeline.typed.value_conventions import ValueFormat


class ExportArguments(TableArguments, total=False):
    """The arguments of `export_settings`, as far as all formats share them."""

    path: str | Path | None
    bootstrap: str | Connection | None
    connector: Connector
    schema: str | None
    flatten: bool
    transform: Transform | None
    partition_by: Sequence[str]
    partition_by_date: bool
    version_as_of: int | None
    timestamp_as_of: str | int | None
    fail_on_data_loss: bool
    accept_loss: bool | Collection[str]
    bytes_per_task: int | None
    bytes_per_commit: int
    follow: bool
    interval_s: float | None
    metrics_address: str | int | None


def export_settings(
    *,
    kind: str = "delta",
    catalog: str | None = None,
    path: str | Path | None = None,
    bootstrap: str | Connection | None = None,
    topics: Sequence[str] = (),
    connector: Connector = "exactlog",
    schema: str | None = None,
    flatten: bool = False,
    transform: Transform | None = None,
    partition_by: Sequence[str] = (),
    partition_by_date: bool = True,
    version_as_of: int | None = None,
    timestamp_as_of: str | int | None = None,
    fail_on_data_loss: bool = True,
    accept_loss: bool | Collection[str] = False,
    bytes_per_task: int | None = None,
    bytes_per_commit: int = BYTES_PER_WAVE_DEFAULT,
    follow: bool = False,
    interval_s: float | None = None,
    metrics_address: str | int | None = None,
    upsert: bool = False,
    order_by_timestamp: bool = False,
    **others: Unpack[TableArguments],
) -> ExportSettings:
    """Validate the arguments as far as possible without Spark. Raises `InvalidOptionError`."""
    check_flags(
        flatten=flatten,
        partition_by_date=partition_by_date,
        fail_on_data_loss=fail_on_data_loss,
        follow=follow,
        upsert=upsert,
        order_by_timestamp=order_by_timestamp,
    )
    log = options_of_log(None if path is None else str(path).removeprefix("file://"), bootstrap, topics)
    named = {"versionAsOf": version_as_of, "timestampAsOf": timestamp_as_of, "maxBytesPerPartition": bytes_per_task}
    given = {name: str(value) for name, value in named.items() if value is not None}
    columns = column_list(partition_by)
    chosen = table_format(kind, upsert=upsert, catalog=catalog)
    value_format: dict[str, Any] = dict(others)
    passed_on = {name: value_format.pop(name) for name in others if name in TableOptions.__struct_fields__}
    given |= options_of_wait(value_format.pop("wait_for_transactions", None))
    stated = ValueFormat(**value_format)
    if schema is None and (flatten or not stated.is_default):
        schema = stated.implied_schema
    options = replace(parse_read_options(log | given | stated.options()), value_schema=schema)
    if follow and options.transaction_wait_ms is not None:
        raise InvalidOptionError(
            "wait_for_transactions cannot be combined with follow",
            hint="Remove it. A following export gets the hidden records when the transaction ends.",
        )
    table = TableOptions(
        partition_by=columns,
        upsert=upsert,
        catalog=catalog,
        accepted_losses=accepted_losses(accept_loss=accept_loss, fail_on_data_loss=fail_on_data_loss),
        bytes_per_task=options.bytes_per_partition_max,
        **passed_on,
    )
    return ExportSettings(
        kind=kind,
        table=table,
        transform=transform,
        options=options,
        connector=connector,
        schema=schema,
        is_flat=flatten,
        is_ordered_by_timestamp=order_by_timestamp,
        is_by_date=(flat_name(DATE) if flatten else DATE) in columns if columns else partition_by_date,
        bytes_per_wave_max=bytes_per_commit,
        follow=follow,
        metrics_address=parse_metrics_address(metrics_address),
        interval_s=chosen.interval_s if interval_s is None else interval_s,
        is_paced=follow and interval_s is None,
    )
