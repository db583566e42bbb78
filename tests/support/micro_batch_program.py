"""A standalone Spark driver that copies a directory of files to a topic, about one file per batch, until it is killed.

When a query fails, the driver prints the error as a JSON line and restarts the query from its checkpoint, as an
operator would.

    python -m tests.support.micro_batch_program '{"master": ..., "way": "format", ...}'
"""

import json
import os
import signal
import sys
from pathlib import Path

from pyspark.sql import functions as F  # noqa: N812  as everybody calls it

from exactlog.pipeline import exactly_once_sink, explain, session

GIVE_UP_AFTER = 40  # consecutive queries without progress


def main(order):
    spark = session(order["master"])
    lines = spark.readStream.format("text").option("maxFilesPerTrigger", 1).load(order["input"])
    keyed = lines.withColumn("key", F.substring("value", -2, 2))
    if "dies_once" in order:
        keyed = keyed.withColumn("value", dying_once(order["dies_once"])("value"))
    if "partition" in order:
        keyed = keyed.withColumn("partition", F.lit(order["partition"]))
    failures = 0
    while failures < GIVE_UP_AFTER:
        query = writing(keyed, order).start()
        tell(event="started")
        try:
            query.awaitTermination()
        except Exception as error:  # noqa: BLE001  every error is reported
            told = explain(error)
            tell(event="failed", kind=type(told).__name__, message=str(told)[:500])
            if type(told).__name__ == "SparkGoneError":
                return
            failures = 1 if query.lastProgress else failures + 1
    sys.exit("the queries make no progress")


def writing(stream, order):
    where = {"bootstrap": order["bootstrap"], "topic": order["topic"]}
    if order["way"] == "format":
        stream = stream.coalesce(1)  # this sink needs a single task, and a batch of two files has two
    query = stream.writeStream.option("checkpointLocation", order["checkpoint"]).trigger(processingTime="0 seconds")
    if order["way"] == "foreachBatch":
        return query.foreachBatch(exactly_once_sink(**where, txn_app_id=order["topic"]))
    return query.format("exactlog").options(**where, txnAppId=order["topic"])


def dying_once(flag):
    """Return a UDF that kills its Python worker with SIGKILL on the first call in any process."""

    @F.udf("string")
    def dying(value):
        try:
            Path(flag).touch(exist_ok=False)
            os.kill(os.getpid(), signal.SIGKILL)
        except FileExistsError:
            return value

    return dying


def tell(**what):
    print(json.dumps(what), flush=True)


if __name__ == "__main__":
    main(json.loads(sys.argv[1]))
