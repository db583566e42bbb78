"""`examples/flights_pipeline.py`, on one machine and on a cluster whose workers share only a broker and a bucket."""

import json
import re
import signal
import subprocess
import sys
from collections import Counter, defaultdict

import pyarrow.fs
import pytest

from demo.flight_table import fetch_archive, read_flights, write_csv_files
from exactlog.pipeline import read_arrow
from exactlog.pipeline.locations import parse_location
from exactlog.testing import Broker
from tests.peers import PROJECT
from tests.peers.gate import skip_without_peer
from tests.peers.spark_cluster import SparkCluster
from tests.peers.toolchain import require_tools
from tests.support.export_targets import Delta
from tests.support.spark_programs import SparkProgram, kill_executors_of
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.peer, pytest.mark.xdist_group("own_spark"), pytest.mark.timeout(1200)]

COUNT = 12_000
SPECULATION = {
    "spark.speculation": "true",
    "spark.speculation.multiplier": "0",
    "spark.speculation.quantile": "0",
    "spark.speculation.minTaskRuntime": "1ms",
    "spark.speculation.interval": "10ms",
    "spark.speculation.efficiency.enabled": "false",
}


@pytest.fixture(scope="module")
def archive():
    with skip_without_peer():
        require_tools("java")
    return fetch_archive(PROJECT / ".cache" / "nycflights13")


def charted(output):
    return {carrier: int(count) for carrier, count in re.findall(r"^(\w\w) +(\d+) flights", output, re.MULTILINE)}


def tasks_by_step(log):
    """Return the descriptions of the task attempts that each job description had."""
    steps = {}
    tasks = defaultdict(list)
    for event in map(json.loads, log.read_text().splitlines()[:-1]):  # The kill may have cut the last line.
        if event["Event"] == "SparkListenerJobStart":
            steps |= dict.fromkeys(event["Stage IDs"], event["Properties"].get("spark.job.description"))
        if event["Event"] == "SparkListenerTaskEnd":
            tasks[steps[event["Stage ID"]]].append(event["Task Info"])
    return tasks


def test_example_charts_all_departed_flights(archive, tmp_path):
    command = [sys.executable, "-m", "examples.flights_pipeline", tmp_path]
    done = subprocess.run(command, cwd=PROJECT, capture_output=True, text=True, check=False)

    assert done.returncode == 0, done.stderr
    assert sum(charted(done.stdout).values()) == Delta(tmp_path / "lake").rows().num_rows == 328_521
    assert "F9    682 flights  20.2 min late" in done.stdout


def test_cluster_doubles_nothing_with_speculation_and_a_killed_executor_and_driver(archive, s3, tmp_path, monkeypatch):
    def driver(kill, config=(), **more):
        usual = {
            "spark.executor.memory": "512m",
            "spark.cores.max": "2",  # With the next two, no job starts until both workers have an executor.
            "spark.scheduler.minRegisteredResourcesRatio": "1",
            "spark.scheduler.maxRegisteredResourcesWaitingTime": "300s",
            "spark.sql.shuffle.partitions": "2",
            "spark.executorEnv.AWS_EC2_METADATA_DISABLED": "true",
        }
        order = {"master": cluster.url, "config": usual | dict(config), "kill": kill, "folder": str(tmp_path)}
        order |= {"address": broker.bootstrap_servers, "files": f"{bucket}/files", "lake": f"{bucket}/lake", **more}
        return SparkProgram("tests.support.flights_program", order, output=output)

    def records():
        return read_arrow(bootstrap=broker.bootstrap_servers, topics=["flights"]).read_all()

    output = tmp_path / "driver.log"
    events = tmp_path / "events"
    events.mkdir()
    logging = {"enabled": "true", "dir": str(events), "compress": "false", "rolling.enabled": "false"}
    watched = {f"spark.eventLog.{name}": value for name, value in logging.items()}
    write_csv_files(archive, tmp_path / "files", count=COUNT, file_count=24)
    with SparkCluster(tmp_path) as cluster, Broker() as broker:
        s3.export(monkeypatch)  # The workers have started without these variables.
        monkeypatch.setenv("SPARK_LOCAL_IP", "127.0.0.1")
        bucket = f"s3://{s3.create_bucket()}"
        files = parse_location(f"{bucket}/files")
        pyarrow.fs.copy_files(str(tmp_path / "files"), files.path, destination_filesystem=files.filesystem())
        broker.create_topic("flights", partitions=2)

        with driver("before the export commits", watched | SPECULATION, latest=f"{bucket}/latest") as program:
            wait_until(lambda: len(records()) >= COUNT // 2 or program.has_ended, timeout_s=300)
            assert kill_executors_of(cluster.worker_pid(0)), output.read_text()
            assert program.wait(400) == -signal.SIGKILL, output.read_text()
        with driver("after the sink commits", watched, latest=f"{bucket}/again") as program:
            assert program.wait(400) == -signal.SIGKILL, output.read_text()
        with driver(None) as program:
            assert program.wait(400) == 0, output.read_text()
        loaded = records().select(["key", "partition", "offset"]).to_pylist()

    flights = [json.loads(flight.value) for flight in read_flights(archive, count=COUNT)]
    departed = Counter(flight["carrier"] for flight in flights if flight["dep_delay"] is not None)
    assert len(loaded) == COUNT
    assert charted(output.read_text()) == departed
    assert Counter(Delta(f"{bucket}/lake").rows()["carrier"].to_pylist()) == departed
    latest = {row["key"] or number: row for number, row in enumerate(loaded)}
    for name in ("latest", "again"):
        merged = Delta(f"{bucket}/{name}").rows().select(["key", "partition", "offset"]).to_pylist()
        assert sorted(merged, key=repr) == sorted(latest.values(), key=repr)
    disturbed, calm = map(tasks_by_step, sorted(events.glob("app-*")))
    assert any(task["Failed"] for task in disturbed["load"])
    assert any(task["Speculative"] for tasks in disturbed.values() for task in tasks)
    for tasks in (disturbed["load"], calm["merge"]):  # With speculation, one worker can win every task of a merge.
        assert len({task["Host"] for task in tasks if not task["Failed"] and not task["Killed"]}) == 2
