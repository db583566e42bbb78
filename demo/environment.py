"""Keeps a user's environment variables from pointing the demos and the tests at that user's own systems."""

from collections.abc import MutableMapping
from typing import Final

from exactlog import compiled

_REMOVED_PREFIXES: Final = (
    # brokers and databases
    *("EXACTLOG_", "KAFKA_", "ETCD", "PG", "MYSQL_", "CASSANDRA_", "PERSISTENCE_MODULE"),
    # clouds and catalogs
    *("AWS_", "AZURE_", "AZURITE_", "IDENTITY_", "MSI_", "GOOGLE_", "GCE_", "STORAGE_EMULATOR_", "PYICEBERG_"),
    # another Spark or Hadoop
    *("SPARK_", "PYSPARK_", "HADOOP_", "YARN_CONF_DIR"),
    # the form of a child process's output
    *("FORCE_COLOR", "NO_COLOR", "CLICOLOR", "PY_COLORS", "PYTHON_COLORS", "COLUMNS", "LINES"),
)
_KEPT: Final = (compiled.FORCE_INTERPRETED, compiled.CHOOSE_BUILD)
_DONE: Final = "_EXACTLOG_ISOLATED"
_LOOPBACK: Final = "localhost,127.0.0.1,::1"


def isolate(environment: MutableMapping[str, str]) -> None:
    """Remove the settings of other systems, and exempt loopback from proxies, which downloads still need.

    A child process skips this, because its parent has set the remaining variables on purpose.
    """
    if _DONE in environment:
        return
    environment[_DONE] = "1"
    for name in list(environment):
        if name.startswith(_REMOVED_PREFIXES) and name not in _KEPT:
            del environment[name]
    exempt = environment.get("no_proxy") or environment.get("NO_PROXY")
    if exempt != "*":
        exempt = f"{exempt},{_LOOPBACK}" if exempt else _LOOPBACK
    environment.update(no_proxy=exempt, NO_PROXY=exempt)
