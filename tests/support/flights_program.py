"""A Spark driver that runs the flights example, optionally with an upsert or a SIGKILL on the way."""

import json
import os
import signal
import sys
from pathlib import Path

from exactlog.pipeline import exactly_once, export_delta, session
from exactlog.pipeline.export.delta.log import DeltaLog
from exactlog.pipeline.export.upsert import merges as upsert
from examples import flights_pipeline


def die(*_):
    os.kill(os.getpid(), signal.SIGKILL)


if __name__ == "__main__":
    order = json.loads(sys.argv[1])
    address = order["address"]
    spark = session(order["master"], config=order["config"])
    if "latest" in order:
        spark.sparkContext.setJobDescription("load")
        flights_pipeline.load(spark, address, order["files"])
        merge = upsert.Upserts.merge
        upsert.Upserts.merge = lambda *given: spark.sparkContext.setJobDescription("merge") or merge(*given)
        spark.sparkContext.setJobDescription("stage")
        export_delta(
            spark, bootstrap=address, topics=["flights"], target=order["latest"], upsert=True, bytes_per_task=10**6
        )
        spark.sparkContext.setJobDescription("example")
    if order["kill"] == "before the export commits":
        DeltaLog.commit = die
    if order["kill"] == "after the sink commits":
        commit = exactly_once.commit
        exactly_once.commit = lambda *given, **named: die(commit(*given, **named))
    flights_pipeline.run(Path(order["folder"]), address, order["files"], order["lake"])
