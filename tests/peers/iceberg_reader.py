"""Reads a local Iceberg table with Apache Iceberg's Java library, which shares no code with pyiceberg."""

import json
import subprocess
from pathlib import Path
from typing import Any

from tests.peers.jars import jars_of_pom
from tests.peers.java_options import QUICK_START
from tests.peers.spark_cluster import spark_home
from tests.peers.toolchain import require_tools

_SOURCES = Path(__file__).with_name("java") / "iceberg"


def rows_read_by_java(location: str, *actions: str) -> list[dict[str, Any]]:
    """Return the table's rows. Scalars are Java's text for them, and bytes are in hex.

    The action `delete-first-row` first commits a position delete file to an unpartitioned table.

    Raises:
        PeerMissingError: a JDK or Maven is not installed.
        RuntimeError: Maven or the reader failed.
    """
    require_tools("java", "javac")
    jars = jars_of_pom("iceberg-jars", _SOURCES / "pom.xml", "-DexcludeTransitive=true")
    class_path = f"{jars}/*:{spark_home()}/jars/*"  # PySpark has the Hadoop classes.
    command = ["java", *QUICK_START, "-cp", class_path, _SOURCES / "ReadTable.java", location, *actions]
    done = subprocess.run(command, capture_output=True, text=True, timeout=300, check=False)
    if done.returncode:
        raise RuntimeError(f"the Java reader failed:\n{done.stderr}")
    return [json.loads(line) for line in done.stdout.splitlines() if line.startswith("{")]
