"""JVM options for tests, whose JVMs run for seconds and share a few cores with the code under test."""

import os
from typing import Final

from tests.peers.toolchain import CACHE

QUICK_START: Final = ("-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Xshare:auto", "-XX:-UsePerfData")
"""Disable the optimizing compiler, which does not pay off in a short run, and the garbage collector's extra threads."""

SPARK_CLASSES: Final = CACHE / "spark-classes.jsa"
"""The class archive that `spark_caches.py` builds."""


def start_spark_quickly() -> None:
    """Make these options the default for every Spark that this process or its children start from now on."""
    shared = ("-Xlog:disable", f'"-XX:SharedArchiveFile={SPARK_CLASSES}"') if SPARK_CLASSES.exists() else ()
    os.environ.setdefault("SPARK_LAUNCHER_OPTS", " ".join(QUICK_START))  # for Spark's launcher JVM
    for name in ("SPARK_SUBMIT_OPTS", "SPARK_DAEMON_JAVA_OPTS"):  # for a driver, and for a master or worker
        os.environ.setdefault(name, " ".join([*QUICK_START, *shared]))
