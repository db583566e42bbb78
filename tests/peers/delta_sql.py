"""Runs SQL with Spark's Delta library, in a Spark of its own, because its ALTER TABLE fails in our newer PySpark."""

import json
import os
import subprocess
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from tests.peers.jars import jars_of_pom
from tests.peers.java_options import QUICK_START
from tests.peers.older_java import older_java_home

_SOURCES = Path(__file__).with_name("java") / "delta"
_OPENED = ("java.lang.invoke", "java.net", "java.nio", "java.util", "sun.nio.ch", "sun.util.calendar")
_SETTINGS = {
    "master": "local[1]",
    "driver.host": "127.0.0.1",
    "ui.enabled": "false",
    "sql.extensions": "io.delta.sql.DeltaSparkSessionExtension",
    "sql.catalog.spark_catalog": "org.apache.spark.sql.delta.catalog.DeltaCatalog",
    "sql.shuffle.partitions": "1",
    "sql.codegen.wholeStage": "false",
    "databricks.delta.snapshotPartitions": "1",
}


@contextmanager
def running_delta_sql(
    folder: Path, *, java_options: Sequence[str] = (*QUICK_START, "-Xmx1g")
) -> Iterator[Callable[[str], list[list[Any]]]]:
    """Yield a function that runs a statement and returns its rows. Raises `PeerMissingError` or `RuntimeError`."""
    jars = jars_of_pom("delta-sql", _SOURCES / "pom.xml")
    options = [f"--add-opens=java.base/{name}=ALL-UNNAMED" for name in _OPENED]
    options += [f"-Dspark.{name}={value}" for name, value in _SETTINGS.items()]
    java = older_java_home() / "bin" / "java"
    command = [str(java), *java_options, *options, "-cp", f"{jars}/*", str(_SOURCES / "DeltaSql.java")]
    environment = os.environ | {"SPARK_LOCAL_IP": "127.0.0.1", "SPARK_LOCAL_DIRS": str(folder)}
    with subprocess.Popen(
        command, cwd=folder, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as process:

        def run(statement: str) -> list[list[Any]]:
            print(statement, file=process.stdin, flush=True)
            results = (line for line in process.stdout or () if line.startswith(("ROWS ", "FAILED ")))
            outcome, _, text = next(results, "FAILED Spark has exited").partition(" ")
            if outcome != "ROWS":
                raise RuntimeError(f"{statement}: {text}")
            return [list(row.values()) for row in json.loads(text)]

        try:
            yield run
        finally:
            process.kill()
