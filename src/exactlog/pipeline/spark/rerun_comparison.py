"""Turns on Spark's comparison of a rerun shuffle with its first computation.

Without it, the tasks after a user's own shuffle can read a mixture of two computations, and lose or double rows before
exactlog sees them. With it, Spark reruns all those tasks or fails the job. Spark 4.2 compares by default, 4.1 on
request, and 4.0 cannot.
"""

import logging
import sys
from functools import lru_cache
from typing import TYPE_CHECKING, Final

from exactlog.pipeline.capabilities import is_connect
from exactlog.pipeline.tasks import QUERY_PROPERTY

if TYPE_CHECKING:
    from pyspark.sql import SparkSession

_log = logging.getLogger("exactlog.pipeline")

COMPARISON: Final = "spark.sql.shuffle.orderIndependentChecksum.enableFullRetryOnMismatch"


def compare_reruns(spark: "SparkSession") -> None:
    """Turn the comparison on for the jobs and streams that a session starts from now on, if Spark allows that."""
    from pyspark.errors import PySparkException  # noqa: PLC0415  optional dependency

    try:
        spark.conf.set(COMPARISON, "true")
    except PySparkException as error:  # A managed service may accept only a list of settings.
        _log.debug("Spark rejected the setting %s: %s", COMPARISON, error)


def compare_reruns_before_stream() -> None:
    """Turn the comparison on in the active session, if there is one, because a stream copies it when it starts."""
    if "pyspark.sql" not in sys.modules:
        return
    from pyspark.errors import PySparkRuntimeError  # noqa: PLC0415  optional dependency
    from pyspark.sql import SparkSession  # noqa: PLC0415

    try:
        spark = SparkSession.active()
    except PySparkRuntimeError:
        return
    # Inside `foreachBatch` it is too late, and the setting would only hide that from `warn_if_uncompared`.
    if is_connect(spark) or spark.sparkContext.getLocalProperty(QUERY_PROPERTY) is None:
        compare_reruns(spark)


def warn_if_uncompared(spark: "SparkSession", run: str | None) -> None:
    """Warn once for a stream's run if its session could compare reruns but does not, and has executors to lose."""
    from pyspark.errors import PySparkException  # noqa: PLC0415  optional dependency

    try:
        if spark.version.startswith("4.0.") or str(spark.conf.get(COMPARISON)).lower() == "true":
            return
        master = spark.conf.get("spark.master", None) or ""
    except PySparkException as error:
        _log.debug("Spark does not show the setting %s: %s", COMPARISON, error)
        return
    if master.partition("[")[0] != "local":
        _warn_once(run)


@lru_cache(maxsize=1024)
def _warn_once(_run: str | None) -> None:
    _log.warning(
        "this stream started without %s=true. If its query shuffles rows that change between computations, a lost "
        "executor can lose or double some of them. Set the property in the session, and restart the stream.",
        COMPARISON,
    )
