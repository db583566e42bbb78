"""The demo's Spark driver process. It may be killed at any moment.

Started by `demo.spark_stage`. It streams the topic as typed rows, and writes each micro-batch's delay sums back exactly
once. With --hold-at N it blocks after writing the Nth micro-batch, before Spark checkpoints it. Otherwise it finishes
the stream, reads an earlier version, and exports to Delta Lake. It reports progress as JSON lines.
"""

import argparse
import json
import sys
import threading
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from exactlog.pipeline import exactly_once_sink, export_delta, session

if TYPE_CHECKING:
    from pyspark.sql import DataFrame, SparkSession

SHORT_RUN_JAVA_OPTIONS: Final = "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC"
"""The driver runs for seconds, so the optimizing compiler and the parallel collector cost more than they save."""
NO_HOLD: Final = -1
COLUMNS: Final = "carrier STRING, arr_delay INT"
SINK: Final = "delays-of-carriers"


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("address")
    parser.add_argument("data", type=Path)
    parser.add_argument("source")
    parser.add_argument("target")
    parser.add_argument("folder", type=Path)
    parser.add_argument("--batch", type=int, required=True, help="maximum rows per micro-batch")
    parser.add_argument("--hold-at", type=int, default=NO_HOLD)
    parser.add_argument("--as-of", type=int, default=0)
    arguments = parser.parse_args()
    spark = session(app_name="flights", config={"spark.driver.extraJavaOptions": SHORT_RUN_JAVA_OPTIONS})
    report_progress(session=spark.version)
    stream_sums(spark, arguments)
    report_progress(streamed=True)
    report_progress(table=read_table(spark, arguments, as_of=None))
    report_progress(as_of=read_table(spark, arguments, as_of=arguments.as_of))
    report = export_delta(
        spark, target=arguments.folder / "delta", path=arguments.data, topics=[arguments.source], schema=COLUMNS
    )
    report_progress(exported=report.rows, delta_version=report.target_version)
    spark.stop()
    return 0


def stream_sums(spark: "SparkSession", arguments: argparse.Namespace) -> None:
    """Sum all available flights, one micro-batch at a time."""
    sink = exactly_once_sink(bootstrap=arguments.address, topic=arguments.target, txn_app_id=SINK, key_column="carrier")
    batches_before_hold = arguments.hold_at

    def write(flights: "DataFrame", batch_id: int) -> None:
        nonlocal batches_before_hold
        sink(sums_of(flights), batch_id)
        batches_before_hold -= 1
        report_progress(batch=batch_id)
        if not batches_before_hold:
            threading.Event().wait()

    flights = (
        spark.readStream.format("exactlog")
        .option("path", str(arguments.data))
        .option("topics", arguments.source)
        .option("maxRowsPerTrigger", arguments.batch)
        .option("valueSchema", COLUMNS)
        .schema(COLUMNS)
        .load()
    )
    query = flights.writeStream.foreachBatch(write).option("checkpointLocation", str(arguments.folder / "checkpoint"))
    query.trigger(availableNow=True).start().awaitTermination()


def sums_of(flights: "DataFrame") -> "DataFrame":
    """Return each carrier's flight count, count of known arrival delays and total delay."""
    from pyspark.sql import functions as sf  # noqa: PLC0415  an extra

    return flights.groupBy("carrier").agg(
        sf.count("*").alias("flights"),
        sf.count("arr_delay").alias("arrived"),
        sf.coalesce(sf.sum("arr_delay"), sf.lit(0)).alias("minutes"),
    )


def read_table(spark: "SparkSession", arguments: argparse.Namespace, *, as_of: int | None) -> int:
    """Count the records of partition 0, now or at an earlier version."""
    directory = arguments.data / f"topic={arguments.source}-part=0"
    table = spark.read.format("exactlog").option("path", str(directory)).schema("offset BIGINT")
    return (table if as_of is None else table.option("versionAsOf", as_of)).load().count()


def report_progress(**fields: Any) -> None:  # noqa: ANN401
    """Send a JSON line to the parent process."""
    print(json.dumps(fields), flush=True)


if __name__ == "__main__":
    sys.exit(main())
