"""Exports a log to an Apache Iceberg table exactly once."""

from collections.abc import Callable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Unpack

from exactlog.pipeline.export.run.arguments import ExportArguments, export_settings
from exactlog.pipeline.export.run.driver import Progress
from exactlog.pipeline.export.run.following import run_export
from exactlog.pipeline.export.run.report import ExportReport

if TYPE_CHECKING:
    from pyspark.sql import SparkSession


def export_iceberg(
    spark: "SparkSession",
    *,
    target: str | Path,
    catalog: str | None = None,
    topics: Sequence[str] = (),
    upsert: bool = False,
    order_by_timestamp: bool = False,
    progress: Progress = lambda _: None,
    is_stopping: Callable[[], bool] = lambda: False,
    **arguments: Unpack[ExportArguments],
) -> ExportReport:
    """Append the committed records that an Iceberg table lacks. Create the table if it does not exist.

    The other arguments and the errors are those of `export_delta`. `interval_s` defaults to a minute, and
    `compression` to the table's property `write.parquet.compression-codec`.

    Args:
        target: the table's directory or its URL in a bucket. With a catalog, it can also be `NAMESPACE.TABLE`.
        catalog: the name of a catalog in pyiceberg's configuration, the URL of a REST catalog, or `sqlite:///FILE`.
            None gives the table a SQLite catalog of its own.

    Raises:
        IcebergError: the catalog or the library failed.
    """
    settings = export_settings(
        kind="iceberg",
        catalog=catalog,
        topics=topics,
        upsert=upsert,
        order_by_timestamp=order_by_timestamp,
        **arguments,
    )
    return run_export(spark, target, settings, progress=progress, is_stopping=is_stopping)
