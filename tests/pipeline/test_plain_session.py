"""A session that no exactlog call has set up."""

import os
import subprocess
import sys

import pytest

from exactlog.testing import Broker
from tests.peers.gate import skip_without_peer
from tests.peers.toolchain import require_tools
from tests.support.written_topics import committed_values

pytestmark = [pytest.mark.peer, pytest.mark.xdist_group("own_spark")]

PROGRAM = """
import sys
from pyspark.sql import SparkSession

settings = {"spark.ui.enabled": "false", "spark.sql.shuffle.partitions": "1"}
spark = SparkSession.builder.master("local[2]").config(map=settings).getOrCreate()
where = {"kafka.bootstrap.servers": sys.argv[1]}
write = spark.sql("SELECT 'a' AS value").write.format("exactlog").options(**where, topic="words").mode("append").save
write()
assert spark.read.format("exactlog").options(**where, subscribe="words").load().count() == 1

from exactlog.pipeline import exactly_once_sink, explain, register, register_tables

tables = register_tables(spark, bootstrap=sys.argv[1])
write()
assert spark.table("words").count() == 1
tables.refresh()
assert spark.table("words").count() == 2

register(spark)
words = spark.readStream.format("exactlog").options(**where, subscribe="words", startingOffsets="earliest").load()
counts = words.groupBy("value").count().selectExpr("value AS key", "string(count) AS value")
updates = lambda: counts.writeStream.outputMode("update").trigger(availableNow=True)
try:
    updates().format("exactlog").start(**where, topic="counts", checkpointLocation="a").awaitTermination()
except Exception as error:
    print(explain(error).hint)
sink = exactly_once_sink(bootstrap=sys.argv[1], topic="counts", txn_app_id="counts")
updates().foreachBatch(sink).start(checkpointLocation="b").awaitTermination()
"""


def test_plain_session_reads_writes_and_refreshes_and_the_advice_for_update_mode_works(tmp_path):
    with skip_without_peer():
        require_tools("java")
    environment = os.environ | {"PYSPARK_PYTHON": sys.executable, "SPARK_LOCAL_IP": "127.0.0.1"}
    with Broker() as broker:
        command = [sys.executable, "-c", PROGRAM, broker.bootstrap_servers]
        done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)

        assert done.returncode == 0, done.stderr
        assert '.outputMode("update").foreachBatch(sink)' in done.stdout
        assert committed_values(broker.bootstrap_servers, "counts") == [b"2"]
