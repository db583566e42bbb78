"""Makes a Python worker import the installed PySpark instead of Spark's `pyspark.zip`.

Spark puts `pyspark.zip` first on the path of every Python process that it starts. Python caches no bytecode for a zip
archive, so each process compiles PySpark again, which takes four times as long as importing the installed package. The
process that plans a stream has ten seconds to connect to the JVM, and no setting changes that. On a busy machine the
query then fails with "Python worker failed to connect back".

That process does not use `spark.python.daemon.module`, so the path is corrected here: Python imports `sitecustomize` at
startup. This module must not import `exactlog`, which a worker may receive only later, through `--py-files`.
"""

import importlib.machinery
import importlib.util
import sys
import zipimport
from collections.abc import Sequence
from pathlib import Path

_VERSION_FILE = "pyspark/version.py"


def installed_first(search_path: Sequence[str]) -> list[str]:
    """Move Spark's archives to the end of a module search path, if the same version of PySpark is installed on it."""
    archive = next((entry for entry in search_path if Path(entry).name == "pyspark.zip"), None)
    installed = next((file for entry in search_path if (file := Path(entry, _VERSION_FILE)).is_file()), None)
    if archive is None or installed is None or not Path(archive).is_file():
        return list(search_path)
    # The file ends with the version string.
    if zipimport.zipimporter(archive).get_data(_VERSION_FILE).split()[-1:] != installed.read_bytes().split()[-1:]:
        return list(search_path)
    spark_home = Path(archive).parent.parent.parent
    return sorted(search_path, key=lambda entry: entry.endswith((".zip", ".jar")) and spark_home in Path(entry).parents)


def _run_shadowed_module() -> None:
    """Run the `sitecustomize` that Python would have imported without this one."""
    others = [entry for entry in sys.path if Path(entry) != Path(__file__).parent]
    spec = importlib.machinery.PathFinder.find_spec("sitecustomize", others)
    if spec is not None and spec.loader is not None:
        sys.modules["sitecustomize"] = module = importlib.util.module_from_spec(spec)
        spec.loader.exec_module(module)


if __name__ == "sitecustomize":
    sys.path[:] = installed_first(sys.path)
    _run_shadowed_module()
