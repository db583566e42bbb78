"""Calls the stream writer as Spark does, without a JVM."""

from unittest.mock import patch

from pyspark import SparkFiles, TaskContext, cloudpickle

from exactlog.pipeline.write.stream_writer import StreamWriter
from tests.support.spark_schemas import schema_of


def write_micro_batch(rows, number, options, *, name, folder):
    """Write an Arrow batch in one task. `name` is the query's id and its txnAppId, and `folder` has Spark's files."""
    # Only Spark writes the checkpoint that proves a replay. tests/pipeline runs the sink without this option.
    options = options | {"txnappid": name, "txntrustreplay": "true"}
    task = object.__new__(TaskContext)
    task._attemptNumber = task._partitionId = 0
    task._localProperties = {"streaming.sql.batchId": str(number), "sql.streaming.queryId": name}
    with (
        patch.multiple(SparkFiles, _root_directory=str(folder), _is_running_on_worker=True),
        patch.object(TaskContext, "_taskContext", task),
    ):
        writer = StreamWriter(schema_of(*rows.schema.names), options, False)
        in_task = cloudpickle.loads(cloudpickle.dumps(writer))
        writer.commit([in_task.write(iter([rows]))], number)
