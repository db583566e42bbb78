"""Runs one SQL query over the views of topics, for `exactlog pipeline sql`."""

import re
from collections.abc import Collection, Mapping
from typing import Final

from pyspark.errors import AnalysisException
from pyspark.sql import DataFrame, SparkSession
from pyspark.sql import functions as sf

from exactlog.pipeline.jobs.tables import describe_corrupt
from exactlog.pipeline.read.read_options import ReadOptions
from exactlog.pipeline.typed.value_schema import CORRUPT

_LAST_NAME: Final = re.compile(r"`([^`]+)`$")


def analyzed(spark: SparkSession, query: str, untyped_views: Collection[str]) -> DataFrame:
    """Return the result of a query. If all its views are empty, they get the columns that it names, as NULL strings.

    Args:
        untyped_views: the query's views if inference found no field in any of them, and otherwise none.
    """
    while True:
        try:
            return spark.sql(query)
        except AnalysisException as error:
            missing = _LAST_NAME.search((error.getMessageParameters() or {}).get("objectName", ""))
            if missing is None or not (error.getCondition() or "").startswith("UNRESOLVED_COLUMN"):
                raise
            lacking = [view for view in untyped_views if missing[1] not in spark.table(view).columns]
            if not lacking or not all(spark.table(view).isEmpty() for view in untyped_views):
                raise
            rows = spark.table(lacking[0]).limit(0).withColumn(missing[1], sf.lit(None).cast("string"))
            spark.createDataFrame([], rows.schema).createOrReplaceTempView(lacking[0])


def observe_corrupt(rows: DataFrame, view: str) -> DataFrame:
    """Make the queries of a typed view count the corrupt values that they read."""
    return rows.observe(view, sf.count(CORRUPT)) if CORRUPT in rows.columns else rows


def corrupt_warnings(result: DataFrame, typed_views: Mapping[str, ReadOptions]) -> list[str]:
    """Describe the corrupt values of the observed views. This reads a view again, unless the query saw none in it."""
    # The public `Observation` would wait for ever if the optimizer has removed the view from the plan.
    observed = result._jdf.queryExecution().observedMetrics()  # noqa: SLF001
    suspects = [view for view in typed_views if not observed.contains(view) or observed.apply(view).getLong(0)]
    return [line for view in suspects if (line := describe_corrupt(result.sparkSession, view, typed_views[view]))]
