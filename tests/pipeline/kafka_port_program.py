"""Runs each job of `test_kafka_port` with `format("kafka")` and `format("exactlog")`, in one session."""

import json
import sys
from pathlib import Path

from confluent_kafka import TopicPartition
from confluent_kafka.admin import AdminClient

from exactlog.pipeline import session

FORMATS = ("kafka", "exactlog")


def listed(rows):
    return sorted(rows.selectExpr("to_json(struct(*))").toArrow().column(0).to_pylist())


class Jobs:
    def __init__(self, spark, bootstrap, folder):
        self.spark, self.bootstrap, self.folder = spark, bootstrap, folder

    def load(self, reader, name, options):
        texts = {key: value if isinstance(value, str) else json.dumps(value) for key, value in options.items()}
        shared = {"kafka.bootstrap.servers": self.bootstrap, "kafka.isolation.level": "read_committed"}
        return reader.format(name).options(**shared | texts).load()

    def read(self, name, options):
        rows = self.load(self.spark.read, name, options)
        return {"schema": rows.schema.simpleString(), "rows": listed(rows)}

    def stream(self, name, options, checkpoint):
        batches = []
        writer = self.load(self.spark.readStream, name, options).writeStream.trigger(availableNow=True)
        writer = writer.foreachBatch(lambda rows, _: batches.append(listed(rows)))
        writer.start(checkpointLocation=str(self.folder / name / checkpoint)).awaitTermination()
        return {"rows": sorted(row for batch in batches for row in batch), "largest": max(map(len, batches), default=0)}

    def write(self, name, *, is_stream):
        """Copy a topic with the source's other columns still present, from tasks that share target partitions."""
        topic = f"{name}-{'stream' if is_stream else 'batch'}"
        source = {"subscribe": "orders", "includeHeaders": True, "startingOffsets": "earliest"}
        rows = self.load(self.spark.readStream if is_stream else self.spark.read, name, source).drop("partition")
        options = {"kafka.bootstrap.servers": self.bootstrap, "topic": topic, "kafka.compression.type": "lz4"}
        rows = rows.where("key IS NOT NULL")
        if is_stream:
            writer = rows.writeStream.format(name).options(**options, checkpointLocation=str(self.folder / topic))
            writer.trigger(availableNow=True).start().awaitTermination()
        else:
            rows.write.format(name).mode("append").options(**options, **{"kafka.acks": "all"}).save()
        written = self.load(self.spark.read, "kafka", {"subscribe": topic, "includeHeaders": True})
        return {"rows": listed(written.select("key", "value", "headers", "partition"))}


def outcome(job, *arguments, **named):
    try:
        return job(*arguments, **named)
    except Exception as error:  # noqa: BLE001  the test compares which jobs fail
        return {"error": str(error)}


def main():
    order = json.loads(sys.argv[1])
    spark = session("local[2]", jars=order["jars"])
    jobs = Jobs(spark, order["bootstrap"], Path(order["folder"]))
    results = {}

    def compare(case, job, *arguments, **named):
        results[case] = {name: outcome(job, name, *arguments, **named) for name in FORMATS}

    for case, options in order["reads"].items():
        compare(case, jobs.read, options)
    for case, options in order["streams"].items():
        compare(case, jobs.stream, options, case)
    compare("batch write", jobs.write, is_stream=False)
    compare("stream write", jobs.write, is_stream=True)
    resumed = {"subscribe": "shrinking", "startingOffsets": {"shrinking": {"0": 1}}, "failOnDataLoss": False}
    admin = AdminClient({"bootstrap.servers": order["bootstrap"]})
    next(iter(admin.delete_records([TopicPartition("shrinking", 0, 3)]).values())).result(30)
    compare("stream that accepts loss", jobs.stream, resumed, "tolerant")
    compare("stream that loses records", jobs.stream, resumed | {"failOnDataLoss": True}, "strict")
    (jobs.folder / "results.json").write_text(json.dumps(results))
    spark.stop()


if __name__ == "__main__":
    main()
