"""How the virtual machines of tests run: they live for seconds, and share two cores with what is tested."""

import os
from typing import Final

from tests.peers.toolchain import CACHE

QUICK_START: Final = ("-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Xshare:auto", "-XX:-UsePerfData")
"""No compiling for speed that never pays, no threads that collect garbage beside."""

SPARK_CLASSES: Final = CACHE / "spark-classes.jsa"
"""What `spark_caches.py` makes."""


def start_spark_quickly() -> None:
    """Lets every Spark that this process starts from here on, or a child of it, start so; unless told otherwise."""
    shared = ("-Xlog:disable", f'"-XX:SharedArchiveFile={SPARK_CLASSES}"') if SPARK_CLASSES.exists() else ()
    os.environ.setdefault("SPARK_LAUNCHER_OPTS", " ".join(QUICK_START))  # of the program that finds a command
    for name in ("SPARK_SUBMIT_OPTS", "SPARK_DAEMON_JAVA_OPTS"):  # of a driver; of a master or worker
        os.environ.setdefault(name, " ".join([*QUICK_START, *shared]))
