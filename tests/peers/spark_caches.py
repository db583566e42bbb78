"""Builds the class archive that speeds up the many Spark starts of the tests: `python -m tests.peers.spark_caches`."""

import os
import sys
import tempfile
from pathlib import Path

from tests.peers.java_options import QUICK_START, SPARK_CLASSES
from tests.peers.spark_cluster import spark_home
from tests.peers.toolchain import run_tool

_PROGRAM = """
from exactlog.log import open_partition
from exactlog.pipeline import session

with open_partition("topic=classes-part=0") as table:
    table.append([b"a"])
spark = session("local[2]")
spark.read.format("exactlog").load("topic=classes-part=0").groupBy("key").count().write.parquet("counted")
stream = spark.readStream.schema("count long").parquet("counted").writeStream
stream.foreachBatch(lambda rows, _: rows.collect()).trigger(availableNow=True).start().awaitTermination()
"""


def archive_classes(home: Path) -> None:
    """Run one job that reads, shuffles and streams. The JVM archives its classes at exit (class data sharing).

    Loading and verifying classes takes a third of a short session. A JVM ignores an archive built by another version.
    """
    options = " ".join([*QUICK_START, "-Xlog:disable", f'"-XX:ArchiveClassesAtExit={SPARK_CLASSES}"'])
    environment = os.environ | {
        "SPARK_HOME": str(home),
        "SPARK_LOCAL_IP": "127.0.0.1",
        "SPARK_SUBMIT_OPTS": options,
        "PYSPARK_PYTHON": sys.executable,
    }
    SPARK_CLASSES.parent.mkdir(exist_ok=True)
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "job.py").write_text(_PROGRAM)
        run_tool([home / "bin" / "spark-submit", "job.py"], cwd=Path(folder), env=environment)


if __name__ == "__main__":
    archive_classes(spark_home())
