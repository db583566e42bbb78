"""Exports a log to an Apache Iceberg table exactly once."""

from collections.abc import Callable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Final, Unpack

from exactlog.pipeline.export.arguments import ExportArguments, export_settings
from exactlog.pipeline.export.driver import ExportReport, Progress, run_export
from exactlog.pipeline.export.iceberg_catalog import table_address
from exactlog.pipeline.export.target import ExportTarget
from exactlog.pipeline.spark.spark_requirements import require_iceberg

if TYPE_CHECKING:
    from pyspark.sql import SparkSession

ICEBERG_INTERVAL_S_DEFAULT: Final = 60.0
"""The pause of a following export. It is longer than for Delta, because the export cannot compact an Iceberg table."""


def export_iceberg(
    spark: "SparkSession",
    *,
    target: str | Path,
    catalog: str | None = None,
    topics: Sequence[str] = (),
    progress: Progress = lambda _: None,
    is_stopping: Callable[[], bool] = lambda: False,
    **arguments: Unpack[ExportArguments],
) -> ExportReport:
    """Append the committed records that an Iceberg table lacks. Create the table if it does not exist.

    The other arguments and the errors are those of `export_delta`, without `upsert`. `interval_s` defaults to a minute.

    Args:
        target: the table's directory or `s3://` prefix. With a catalog, it can also be `NAMESPACE.TABLE`.
        catalog: the name of a catalog in pyiceberg's configuration, the URL of a REST catalog, or `sqlite:///FILE`.
            None gives the table a SQLite catalog of its own.

    Raises:
        IcebergError: the catalog or the library failed.
    """
    arguments.setdefault("interval_s", ICEBERG_INTERVAL_S_DEFAULT)
    settings = export_settings(topics=topics, **arguments)
    table = iceberg_target(target, catalog=catalog, partition_by=arguments.get("partition_by", ()))
    return run_export(spark, table, settings, progress=progress, is_stopping=is_stopping)


def iceberg_target(target: str | Path, *, catalog: str | None = None, partition_by: Sequence[str] = ()) -> ExportTarget:
    """Return an Iceberg table as an export target, without opening it.

    Raises:
        SparkMissingError: the Iceberg library is not installed.
        InvalidOptionError, TargetError: the address cannot be a target.
    """
    require_iceberg()
    from exactlog.pipeline.export.iceberg_target import IcebergTarget  # noqa: PLC0415  needs pyiceberg

    return IcebergTarget(table_address(target, catalog), partition_by=partition_by)
