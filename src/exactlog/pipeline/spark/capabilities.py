"""What a Spark session can do, whether it is a classic session or a client of Spark Connect."""

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from pyspark.sql import SparkSession

_PROBED_ROWS: Final = 1 << 16


def is_connect(spark: "SparkSession") -> bool:
    """Return whether the session is a Spark Connect client, which has no JVM and no `sparkContext`."""
    return type(spark).__module__.startswith("pyspark.sql.connect")


def parallelism(spark: "SparkSession") -> int:
    """Return the number of tasks that Spark runs concurrently."""
    if not is_connect(spark):
        return spark.sparkContext.defaultParallelism
    return int(spark.range(_PROBED_ROWS).selectExpr("max(spark_partition_id()) + 1").collect()[0][0])


def checkpoint_package() -> str:
    """Return the Java package of Spark's checkpoint file managers, which moved in Spark 4.1."""
    import pyspark  # noqa: PLC0415  optional dependency

    streaming = "org.apache.spark.sql.execution.streaming"
    return streaming if pyspark.__version__.startswith("4.0.") else f"{streaming}.checkpointing"
