"""Writes rising numbers on two executors, on each route of the sink. `test_sink_order.py` checks the topics."""

import os
import sys
from pathlib import Path
from unittest.mock import patch

from exactlog.pipeline import exactly_once_sink, write_exactly_once
from exactlog.pipeline.write.recent_batches import SMALL_BATCHES_MIN, SMALL_ROWS_MAX
from exactlog.pipeline.write.routing import Routing
from tests.simulation.spark.cluster import two_executors

ROWS = 400
MICRO_BATCH_ROWS = [*[0] * SMALL_BATCHES_MIN, ROWS, ROWS, SMALL_ROWS_MAX + 1, ROWS]
_TASKS = 6
_CONFIG = {
    "spark.scheduler.minRegisteredResourcesRatio": "1",
    "spark.scheduler.maxRegisteredResourcesWaitingTime": "10min",
    "spark.cores.max": "2",
    "spark.sql.shuffle.partitions": str(_TASKS),
    "spark.sql.adaptive.coalescePartitions.enabled": "false",
}


def numbers(spark, start, count):
    return spark.range(start, start + count, 1, _TASKS).selectExpr("id", "id % 7 AS item", "id div 150 AS day")


def write_batches(spark, target):
    rows = numbers(spark, 0, ROWS)
    write_exactly_once(rows, **target("unsorted"), txn_version=0)
    write_exactly_once(rows.repartition(2, "item").orderBy("id"), **target("sorted"), txn_version=0)
    write_exactly_once(rows, **target("ties"), txn_version=0, order_by=["day"])

    encrypting = spark.newSession()
    encrypting._jsparkSession.sessionState().conf().setConfString("spark.io.encryption.enabled", "true")
    with patch.object(Routing, "_sorted", autospec=True, side_effect=Routing._sorted) as sort_by_spark:
        write_exactly_once(numbers(encrypting, 0, ROWS), **target("encrypted"), txn_version=0)
    sort_by_spark.assert_called_once()


def write_stream(spark, target):
    """Write small micro-batches, then a burst that the single writer must take, and then a shuffled batch again."""
    gathered_batches = []

    def write(_, number):
        rows = numbers(spark, sum(MICRO_BATCH_ROWS[:number]), MICRO_BATCH_ROWS[number])
        sink = exactly_once_sink(**target("stream"), order_by=["day"] if number % 2 else [])
        with patch.object(Routing, "gathered", autospec=True, side_effect=Routing.gathered) as gather:
            sink(rows, number)
        if gather.called:
            gathered_batches.append(number)

    ticks = Path("ticks").absolute()
    ticks.mkdir()
    for number in range(len(MICRO_BATCH_ROWS)):
        (ticks / str(number)).write_text("tick")
    writer = spark.readStream.option("maxFilesPerTrigger", 1).text(str(ticks)).writeStream.foreachBatch(write)
    writer.trigger(availableNow=True).start(checkpointLocation="checkpoint").awaitTermination()
    assert gathered_batches == [10, 11, 12], gathered_batches


def main(bootstrap, folder):
    def target(topic):
        return {"bootstrap": bootstrap, "topic": topic, "txn_app_id": topic, "key_column": "item"}

    os.chdir(folder)
    with two_executors(_CONFIG) as (spark, _):
        write_batches(spark, target)
        write_stream(spark, target)


if __name__ == "__main__":
    main(*sys.argv[1:])
