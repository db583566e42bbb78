"""The rows of the contract in tests/contract/positions that need a JVM: a copy, and a stream into the sink."""

from functools import partial

import pytest
from pyspark.errors import StreamingQueryException

from exactlog.pipeline import copy_topics, explain
from tests.contract.positions.idle_time import COLUMNS, running_scene
from tests.contract.positions.programs import Program

pytestmark = pytest.mark.peer


class SparkJob(Program):
    def __init__(self, spark, broker, folder):
        super().__init__(broker, folder)
        self.spark = spark


class Copy(SparkJob):
    def catch_up(self, newest):
        source = {"bootstrap": self.servers, "topics": [self.name]}
        target = {"to": self.servers, "target_topic": self.output, "txn_app_id": self.name}
        copy_topics(self.spark, checkpoint=self.folder, **source, **target)


class Stream(SparkJob):
    def catch_up(self, newest):
        rows = self.spark.readStream.format("exactlog").options(bootstrap=self.servers, topics=self.name).load()
        writer = rows.select("value", "partition").writeStream.format("exactlog").trigger(availableNow=True)
        options = {"bootstrap": self.servers, "topic": self.output, "txnAppId": self.name}
        try:
            writer.options(**options, checkpointLocation=str(self.folder)).start().awaitTermination()
        except StreamingQueryException as error:
            raise explain(error) from error


@pytest.mark.parametrize(("column", "days"), COLUMNS)
def test_spark_job_gives_each_value_once_or_reports_the_loss(spark, tmp_path, column, days):
    with running_scene({"copy": partial(Copy, spark), "stream": partial(Stream, spark)}, tmp_path) as scene:
        column(scene, days)
