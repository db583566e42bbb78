"""The lag of real streaming queries and of the export command, as the broker's metrics show it."""

import re
import subprocess
import sys

import pytest
from pyspark.errors import StreamingQueryException

from exactlog.cli.main import main
from exactlog.pipeline import report_lag
from exactlog.testing import Broker
from tests.http.support import Http
from tests.peers.gate import skip_without_peer
from tests.peers.toolchain import require_tools
from tests.support.waiting import wait_until

pytestmark = pytest.mark.peer

SCHEDULED_JOB = """
import sys
from exactlog.pipeline import report_lag, session
from exactlog.pipeline.lag import reporter

reporter._POLL_S = 3600  # Only the report at exit can see the batch.
with session("local[1]") as spark:
    orders = spark.readStream.format("exactlog").load(bootstrap=sys.argv[1], topics="orders")
    query = orders.writeStream.format("noop").trigger(availableNow=True).start(checkpointLocation="checkpoint")
    report_lag(query, bootstrap=sys.argv[1], lag_group="sales")
    query.awaitTermination()
"""


@pytest.fixture
def broker(tmp_path):
    with Broker(tmp_path / "data", http=True) as running:
        running.create_topic("orders", 2)
        running.produce("orders", "good", partition=0)
        yield running


def lags(broker, name="sales"):
    scraped = Http(broker.http_url).get("/metrics").body.decode()
    pattern = rf'kafka_consumergroup_lag{{consumergroup="exactlog-reader-{name}".*}} (\d+)'
    return sorted(map(int, re.findall(pattern, scraped)))


def test_scheduled_job_reports_its_last_batch_before_it_exits(broker, tmp_path):
    with skip_without_peer():
        require_tools("java")
    program = [sys.executable, "-c", SCHEDULED_JOB, f"localhost:{broker.port}"]

    done = subprocess.run(program, cwd=tmp_path, capture_output=True, text=True, check=True)

    assert lags(broker) == [0, 0], done.stderr
    assert "cannot report" not in done.stderr


@pytest.mark.parametrize("source", ["bootstrap", "path"])
def test_idle_stream_has_no_lag_and_a_failed_batch_stays_unread(spark, broker, tmp_path, caplog, source):
    address = broker.bootstrap_servers
    log = {source: address if source == "bootstrap" else str(broker.data_dir)}
    orders = spark.readStream.format("exactlog").load(**log, topics="orders")
    writer = orders.selectExpr("assert_true(string(value) = 'good')").writeStream.format("noop")
    writer = writer.option("checkpointLocation", str(tmp_path / "checkpoint"))

    query = writer.start()
    try:
        report_lag(query, bootstrap=address, lag_group="sales")
        wait_until(lambda: lags(broker) == [0, 0], timeout_s=120)
        query.stop()

        query = writer.start()
        report_lag(query, bootstrap=address, lag_group="restarted")
        wait_until(lambda: lags(broker, "restarted") == [0, 0], timeout_s=120)

        broker.produce("orders", "bad", partition=1)
        with pytest.raises(StreamingQueryException):
            query.awaitTermination()
    finally:
        query.stop()
    report_lag(query, bootstrap=address, lag_group="restarted")

    assert lags(broker, "restarted") == [0, 1]
    assert "cannot report" not in caplog.text


@pytest.mark.parametrize(("has_finished_a_batch", "expected"), [(False, [1, 1]), (True, [0, 1])])
def test_run_that_fails_in_its_first_batch_creates_the_group(spark, broker, tmp_path, has_finished_a_batch, expected):
    address = broker.bootstrap_servers
    orders = spark.readStream.format("exactlog").load(bootstrap=address, topics="orders")
    writer = orders.selectExpr("assert_true(string(value) = 'good')").writeStream.format("noop")
    writer = writer.trigger(availableNow=True).option("checkpointLocation", str(tmp_path / "checkpoint"))
    if has_finished_a_batch:
        writer.start().awaitTermination()
    broker.produce("orders", "bad", partition=1)

    query = writer.start()
    report_lag(query, bootstrap=address, lag_group="sales")
    with pytest.raises(StreamingQueryException):
        query.awaitTermination()

    wait_until(lambda: lags(broker) == expected, describe=lambda: lags(broker))


@pytest.mark.usefixtures("spark")
def test_export_command_reads_a_directory_and_reports_to_the_broker(broker, tmp_path):
    broker.restart()
    export = ["pipeline", "export", "--path", str(broker.data_dir), "--target", str(tmp_path / "lake")]

    assert main(["-b", broker.bootstrap_servers, *export, "--lag-group", "sales"]) == 0

    broker.produce("orders", "late")
    assert lags(broker) == [0, 1]
