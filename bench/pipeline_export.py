"""The export section of `bench.pipeline`: a typed export against the Kafka source, `from_json` and Delta's writer.

Both read the flights from one broker, and write their 19 fields and the log's columns to a new table that is
partitioned by day. The runs alternate, after a warm-up of each on a tenth of the rows.
"""

import shutil
import statistics
import time
from pathlib import Path
from typing import TYPE_CHECKING, Final

import pyarrow.compute as pc
from deltalake import DeltaTable
from pyspark.sql import functions as sf

from bench.pipeline_typed import FACTOR, fill_topics, schema_of, task_peak_mb
from demo.served_broker import ServedBroker
from exactlog.pipeline import export_delta

if TYPE_CHECKING:
    from pyspark.sql import SparkSession

DELTA_CONFIG: Final = {
    "spark.sql.extensions": "io.delta.sql.DeltaSparkSessionExtension",
    "spark.sql.catalog.spark_catalog": "org.apache.spark.sql.delta.catalog.DeltaCatalog",
    "spark.databricks.delta.snapshotPartitions": "2",  # The default of 50 tasks would slow Delta on two cores.
}


def measure_export(
    spark: "SparkSession", broker: ServedBroker, *, records: int, repeat: int, folder: Path
) -> dict[str, list[float]]:
    """Measure both exports on `records` rows, and ours also on a tenth of them."""
    schema, target, few = schema_of(fill_topics(broker, records)), folder / "table", records // FACTOR

    def ours(topic: str) -> None:
        export_delta(spark, bootstrap=broker.address, topics=[topic], target=target, schema=schema, flatten=True)

    def theirs(topic: str) -> None:
        options = {"kafka.bootstrap.servers": broker.address, "kafka.isolation.level": "read_committed"}
        rows = spark.read.format("kafka").options(**options, subscribe=topic).load()
        rows = rows.withColumn("value", sf.from_json(sf.col("value").cast("string"), schema))
        rows = rows.selectExpr("value.*", "key", "topic", "partition", "offset", "timestamp", "to_date(timestamp) date")
        rows.write.format("delta").partitionBy("date").save(str(target))

    def run(*, is_ours: bool, topic: str) -> tuple[float, tuple[int, int]]:
        """Return the seconds of an export, and the row count and a column's sum in its table."""
        began = time.monotonic()
        (ours if is_ours else theirs)(topic)
        seconds = time.monotonic() - began
        delays = DeltaTable(target).to_pyarrow_table(columns=["dep_delay"])["dep_delay"]
        shutil.rmtree(target)
        return seconds, (len(delays), pc.sum(delays).as_py())

    run(is_ours=False, topic="few")
    small = [run(is_ours=True, topic="few")[0] for _ in range(repeat + 1)][1:]
    small_peak = task_peak_mb()
    our_times, their_times, peaks = [], [], []
    for _ in range(repeat):
        our_seconds, our_sums = run(is_ours=True, topic="many")
        peaks.append(task_peak_mb())  # Read it now, because Spark stops idle workers after a minute.
        their_seconds, their_sums = run(is_ours=False, topic="many")
        if our_sums != their_sums or our_sums[0] != records:
            raise RuntimeError(f"the tables disagree on {records:,} records: {our_sums} and {their_sums}")
        our_times.append(our_seconds)
        their_times.append(their_seconds)
    median = statistics.median(our_times)
    return {
        "typed export to Delta, rows/s": [records / seconds for seconds in our_times],
        "Spark's Kafka source, from_json and Delta's writer, rows/s": [records / seconds for seconds in their_times],
        "typed export, percent of that (aim: at least 100)": [100 * statistics.median(their_times) / median],
        f"time for {records:,} rows over time for {few:,} (aim: at most 12)": [median / statistics.median(small)],
        f"peak memory of a task at {few:,} rows, MB": [small_peak],
        f"peak memory of a task at {records:,} rows, MB": [max(peaks)],
    }
