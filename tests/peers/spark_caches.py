"""What lets Spark start quickly, which the tests do dozens of times: `python -m tests.peers.spark_caches`."""

import os
import py_compile
import shutil
import sys
import tempfile
import zipfile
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


def add_bytecode(archive: Path) -> None:
    """Put bytecode beside the modules of an archive, where Python never writes any itself.

    The Python that plans a stream imports PySpark from one, and Spark gives it ten seconds, which no setting changes:
    too few to compile it on a busy machine ("Python worker failed to connect back").
    """
    with tempfile.TemporaryDirectory(dir=archive.parent) as folder:
        copy = Path(shutil.copy(archive, folder))
        with zipfile.ZipFile(copy, "a") as modules:
            names = set(modules.namelist())
            for name in sorted(name for name in names if name.endswith(".py") and f"{name}c" not in names):
                source = modules.extract(name, folder)
                mode = py_compile.PycInvalidationMode.UNCHECKED_HASH
                py_compile.compile(source, f"{source}c", f"{archive}/{name}", doraise=True, invalidation_mode=mode)
                modules.write(f"{source}c", f"{name}c")
        copy.replace(archive)


def archive_classes(home: Path) -> None:
    """Run one job that reads, shuffles and streams; Java archives its classes as it ends (class data sharing).

    To read and verify them is a third of a short session. An archive that another Java has made is passed over.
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
    installed = spark_home()
    for zipped in installed.glob("python/lib/*.zip"):
        add_bytecode(zipped)
    archive_classes(installed)
