"""PySpark's own daemon, imported from the installed package (Spark's setting `spark.python.daemon.module`).

Spark starts one daemon for tasks and one for each step of planning a Python data source, and puts `pyspark.zip` first
on the path of each. An archive keeps no bytecode, so every one of them compiles PySpark anew: four times as long as to
import the same files where pip has put them.
"""

import runpy
import subprocess
import sys
from collections.abc import Sequence
from pathlib import PurePath
from typing import Final

MODULE: Final = "exactlog.pipeline.spark.pyspark_daemon"


def is_installed_for(python: str) -> bool:
    """Whether that interpreter has this module by itself: a daemon starts before any file of a job is on its path."""
    try:
        tried = subprocess.run([python, "-I", "-c", f"import {MODULE}"], capture_output=True, check=False)  # noqa: S603  Spark runs it too
    except OSError:  # no such interpreter: Spark says so at the first task
        return False
    return tried.returncode == 0


def installed_first(search_path: Sequence[str]) -> list[str]:
    """A module search path, with the archives last that lie within a PySpark which is on it.

    Those of a Spark elsewhere (`SPARK_HOME`) keep their place: it may be of another version.
    """
    packages = {PurePath(entry, "pyspark") for entry in search_path}
    return sorted(search_path, key=lambda entry: not packages.isdisjoint(PurePath(entry).parents))


if __name__ == "__main__":
    sys.path[:] = installed_first(sys.path)
    runpy.run_module("pyspark.daemon", run_name="__main__")
