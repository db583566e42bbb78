"""An archive of the classes that Spark loads (Java's class data sharing): `python -m tests.peers.spark_classes`.

The tests start Spark dozens of times, and a third of a short session is reading and verifying classes. Where the
archive is missing, or was made by another Java, Spark starts as ever.
"""

import os
import sys
import tempfile
from pathlib import Path

import pyspark

from tests.peers.java_options import QUICK_START, SPARK_CLASSES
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


def main() -> None:
    """Run one job that reads, shuffles and streams; Java writes the archive as it ends."""
    home = Path(pyspark.__file__).parent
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
    main()
