"""Jobs on a Spark cluster whose workers have only the wheel, including the loss of a worker."""

import itertools
import json
import os
import re
import signal
import subprocess
import sys
import textwrap
from contextlib import contextmanager

import pytest
from deltalake import DeltaTable

from exactlog.core.model.ids import TopicPartition
from exactlog.testing import Broker
from tests.peers.gate import skip_without_peer
from tests.peers.spark_cluster import SparkCluster, python_without, spark_home
from tests.peers.toolchain import PROJECT
from tests.support.export_targets import Delta, Iceberg
from tests.support.generated_logs import write_log
from tests.support.naive_reader import naive_rows, whole_rows
from tests.support.transactions import BrokerWriter
from tests.support.waiting import wait_until
from tests.support.written_topics import committed_in

pytestmark = [pytest.mark.peer, pytest.mark.xdist_group("own_spark")]

PLACES = tuple(TopicPartition("orders", number) for number in range(6))
JOB_SECONDS = 240

JOB = """
import json, os, sys, time
from pathlib import Path

import exactlog
from exactlog.pipeline import explain, export_delta, session

log, place = sys.argv[1], Path(sys.argv[2])
spark = session(app_name="cluster")
rows = spark.read.format("exactlog").schema("topic string, partition int, offset bigint, value binary")
rows = rows.option("path", log).option("isolation", "read_committed").load(waitForTransactions="false")


def slowly(batches):
    from pyspark import TaskContext

    found = list(batches)
    marker = place / f"task-{TaskContext.get().partitionId()}-{TaskContext.get().attemptNumber()}-{os.getpid()}"
    unfinished = place / f"new-{marker.name}"  # the test reads a marker as soon as it exists
    unfinished.write_text(os.getcwd())
    unfinished.rename(marker)
    while not (place / "go").exists():
        time.sleep(0.05)
    yield from found


found = sorted(tuple(row) for row in rows.mapInArrow(slowly, rows.schema).collect())
report = export_delta(spark, path=log, target=str(place / "table"))
result = {
    "home": exactlog.__file__,
    "master": spark.sparkContext.master,
    "rows": [[topic, partition, offset, bytes(value).hex() if value is not None else None]
             for topic, partition, offset, value in found],
    "exported": report.rows,
}
(place / "result.json").write_text(json.dumps(result))
"""


@pytest.fixture(scope="module")
def wheel(tmp_path_factory):
    """The project's wheel, which has the compiled modules if this machine has a C compiler."""
    built = tmp_path_factory.mktemp("wheel")
    command = [sys.executable, "-m", "pip", "wheel", "--disable-pip-version-check", "--quiet", "--no-deps"]
    subprocess.run([*command, "--no-build-isolation", "--wheel-dir", built, PROJECT], check=True)
    (found,) = built.glob("exactlog-*.whl")
    return found


@pytest.fixture(scope="module")
def log(tmp_path_factory):
    root = tmp_path_factory.mktemp("log")
    write_log(root, seed=21, places=PLACES, removes=False)
    return root


@pytest.fixture
def cluster(tmp_path):
    with skip_without_peer():
        starting = SparkCluster(tmp_path)
    with starting as running:
        yield running


def test_read_and_export_survive_a_lost_worker(cluster, wheel, log, tmp_path):
    place = tmp_path / "place"
    place.mkdir()
    program = tmp_path / "job.py"
    program.write_text(textwrap.dedent(JOB))
    home = spark_home()
    command = [home / "bin" / "spark-submit", "--master", cluster.url, "--py-files", wheel]
    python = python_without("exactlog", tmp_path / "machine")
    environment = {**os.environ, "SPARK_HOME": str(home), "PYSPARK_PYTHON": str(python), "SPARK_LOCAL_IP": "127.0.0.1"}
    with (tmp_path / "job.log").open("w") as said:
        job = subprocess.Popen(
            [*command, "--executor-memory", "512m", "--conf", "spark.log.level=ERROR", program, log, place],
            env=environment,
            stdin=subprocess.DEVNULL,
            stdout=said,
            stderr=subprocess.STDOUT,
        )
    try:
        # Wait until one task on each worker has read its slice and is blocked.
        wait_until(lambda: len(list(place.glob("task-*"))) == 2 or job.poll() is not None, timeout_s=JOB_SECONDS)
        assert job.poll() is None, (tmp_path / "job.log").read_text()
        workers = {marker.read_text().split("/work-")[1][0] for marker in place.glob("task-*")}
        assert workers == {"0", "1"}
        cluster.kill_worker(0)
        (place / "go").touch()
        code = job.wait(JOB_SECONDS)
    finally:
        job.kill()
        job.wait()

    assert code == 0, (tmp_path / "job.log").read_text()
    result = json.loads((place / "result.json").read_text())
    wanted = [
        [row["topic"], row["partition"], row["offset"], None if row["value"] is None else row["value"].hex()]
        for row in whole_rows(log)
    ]
    assert sorted(result["rows"]) == sorted(wanted)
    assert str(wheel) in result["home"]
    assert result["master"] == cluster.url
    tries = {tuple(marker.name.split("-")[1:3]) for marker in place.glob("task-*")}
    assert any(attempt != "0" for _, attempt in tries), "the task of the lost worker ran again"
    table = DeltaTable(place / "table").to_pyarrow_dataset().to_table()
    found = zip(table["partition"].to_pylist(), table["offset"].to_pylist(), strict=True)
    assert sorted(found) == sorted((row["partition"], row["offset"]) for row in naive_rows(log))
    assert result["exported"] == len(naive_rows(log))


@pytest.mark.parametrize("way", [pytest.param("exactlog pipeline", marks=pytest.mark.long), "spark-submit"])
def test_cli_job_runs_on_a_cluster(cluster, wheel, log, tmp_path, way):
    python = python_without("exactlog", tmp_path / "machine")
    home = spark_home()
    job = ["tables", "--path", log]
    if way == "spark-submit":
        given = ["--master", cluster.url, "--py-files", wheel, "--executor-memory", "512m"]
        command = [home / "bin" / "spark-submit", *given, PROJECT / "src/exactlog/cli/spark_submit.py", *job]
    else:
        given = ["--master", cluster.url, "--conf", f"spark.submit.pyFiles={wheel}"]
        memory = ["--conf", "spark.executor.memory=512m"]
        command = [sys.executable, "-m", "exactlog.cli.main", "pipeline", *job, *given, *memory]
    done = subprocess.run(
        command,
        env={**os.environ, "SPARK_HOME": str(home), "PYSPARK_PYTHON": str(python), "SPARK_LOCAL_IP": "127.0.0.1"},
        capture_output=True,
        text=True,
        timeout=JOB_SECONDS,
        check=False,
    )

    assert done.returncode == 0, done.stderr
    rows = json.loads(done.stdout.splitlines()[-1])  # spark-submit merges stdout and stderr
    assert [row["partition"] for row in rows] == list(range(6))
    assert sum(row["committed"] - row["waiting"] for row in rows) == len(naive_rows(log))
    assert "Exception" not in done.stderr


def test_topic_copy_runs_on_a_cluster_from_the_wheel(cluster, wheel, log, tmp_path):
    """A separate Python process on the driver plans the stream, and it must find the package too."""
    python, home = python_without("exactlog", tmp_path / "machine"), spark_home()
    given = ["--master", cluster.url, "--py-files", wheel, "--executor-memory", "512m"]
    with Broker() as target:
        target.create_topic("orders", partitions=len(PLACES))
        job = ["copy", "--path", log, "--to", target.bootstrap_servers, "--id", "c", "--checkpoint", tmp_path / "cp"]
        done = subprocess.run(
            [home / "bin" / "spark-submit", *given, PROJECT / "src/exactlog/cli/spark_submit.py", *job],
            env={**os.environ, "SPARK_HOME": str(home), "PYSPARK_PYTHON": str(python), "SPARK_LOCAL_IP": "127.0.0.1"},
            capture_output=True,
            text=True,
            timeout=JOB_SECONDS,
            check=False,
        )
        copied = committed_in(target.bootstrap_servers, "orders") if not done.returncode else {}

    assert done.returncode == 0, done.stdout
    wanted = [(row["partition"], row["value"]) for row in naive_rows(log)]
    assert json.loads(done.stdout.splitlines()[-1])["rows"] == len(wanted) > 0
    found = [(partition, each.record.value) for partition, several in copied.items() for each in several]
    assert sorted(found, key=repr) == sorted(wanted, key=repr)


def test_worker_without_the_package_reports_package_missing(cluster, log, tmp_path):
    python = python_without("exactlog", tmp_path / "machine")
    given = ["--master", cluster.url, "--conf", "spark.executor.memory=512m"]
    done = subprocess.run(
        [sys.executable, "-m", "exactlog.cli.main", "pipeline", "tables", "--path", log, *given],
        env={**os.environ, "PYSPARK_PYTHON": str(python), "SPARK_LOCAL_IP": "127.0.0.1"},
        capture_output=True,
        text=True,
        timeout=JOB_SECONDS,
        check=False,
    )

    fault = json.loads(done.stderr.splitlines()[-1])["error"]
    assert (done.returncode, fault["code"]) == (1, "package-missing")
    assert "module exactlog" in fault["message"]
    assert "--py-files" in fault["hint"]
    assert "\tat " not in done.stderr


@contextmanager
def in_background(command, output):
    """Run a program until the block ends, and write its output to a file."""
    spark = {"SPARK_HOME": str(spark_home()), "PYSPARK_PYTHON": sys.executable, "SPARK_LOCAL_IP": "127.0.0.1"}
    with output.open("w") as file:
        program = subprocess.Popen(command, env=os.environ | spark, stdout=file, stderr=file, start_new_session=True)
    try:
        yield
    finally:
        os.killpg(program.pid, signal.SIGKILL)
        program.wait()


def wait_for_text(text, output):
    wait_until(lambda: text in output.read_text(), timeout_s=JOB_SECONDS, describe=output.read_text)


def test_command_says_that_no_worker_fits_an_executor(cluster, log, tmp_path):
    output = tmp_path / "output"
    command = [sys.executable, "-m", "exactlog.cli.main", "pipeline", "tables", "--path", log, "--master", cluster.url]

    with in_background(command, output):  # The workers have 768 MiB.
        wait_for_text(f"waited 15 s for an executor from {cluster.url}", output)

    assert "1024 MiB of free memory" in output.read_text()


SLOW_JOB = """
import time
from exactlog.pipeline import session

context = session().sparkContext
context.parallelize([0], 1).count()  # The executors may be slow to start.
print("started", flush=True)
context.parallelize([25], 1).foreach(time.sleep)
print("finished", flush=True)
context.parallelize([3600], 1).foreach(time.sleep)
"""


def test_submitted_job_reports_lost_workers_but_not_a_slow_task(cluster, tmp_path):
    program, output = tmp_path / "job.py", tmp_path / "output"
    program.write_text(SLOW_JOB)
    command = [spark_home() / "bin" / "spark-submit", "--master", cluster.url, "--executor-memory", "512m", program]

    with in_background(command, output):
        wait_for_text("finished\n", output)
        assert "for an executor" not in output.read_text().partition("started\n")[2]
        cluster.kill_worker(0)
        cluster.kill_worker(1)
        wait_until(
            lambda: "512 MiB of free memory" in output.read_text().partition("finished\n")[2],
            timeout_s=JOB_SECONDS,
            describe=output.read_text,
        )


WRITE_JOB = """
import os, signal, sys
from pathlib import Path
from exactlog.pipeline import explain, session

def lose_executor_once(batches):
    from pyspark import TaskContext

    yield from batches
    if TaskContext.get().partitionId() == 8 and not flag.exists():
        flag.touch()
        daemon = Path(f"/proc/{os.getppid()}/stat").read_text()
        os.kill(int(daemon.rpartition(")")[2].split()[1]), signal.SIGKILL)  # The daemon's parent is the executor.

flag = Path(sys.argv[2])
rows = session().range(0, 16_000, 1, 16).selectExpr("string(id) AS key", "string(id) AS value")
writer = rows.mapInArrow(lose_executor_once, rows.schema).write.format("exactlog").mode("append")
for _ in range(2):
    try:
        writer.save(bootstrap=sys.argv[1], topic="orders", txnAppId="job", txnVersion=0)
        print("result: written")
    except Exception as error:
        print("result:", explain(error).code)
"""


@pytest.mark.parametrize("is_encrypted", ["false", "true"], ids=["on disk", "through the driver"])
def test_plain_write_is_exact_and_ordered_despite_a_lost_executor_and_lost_responses(cluster, tmp_path, is_encrypted):
    (tmp_path / "job.py").write_text(WRITE_JOB)
    home, requests = spark_home(), itertools.count()
    given = ["--master", cluster.url, "--executor-memory", "512m"]
    given += ["--conf", f"spark.io.encryption.enabled={is_encrypted}"]
    with Broker() as broker:
        broker.create_topic("orders", partitions=2)
        lost = broker.faults.drop_response("Produce", when=lambda _: next(requests) % 2 == 0)
        done = subprocess.run(
            [home / "bin" / "spark-submit", *given, tmp_path / "job.py", broker.bootstrap_servers, tmp_path / "lost"],
            env={
                **os.environ,
                "SPARK_HOME": str(home),
                "PYSPARK_PYTHON": sys.executable,
                "SPARK_LOCAL_IP": "127.0.0.1",
            },
            capture_output=True,
            text=True,
            timeout=2 * JOB_SECONDS,
            check=False,
        )

        assert re.findall("result: (.*)", done.stdout) == ["written", "written"], done.stdout + done.stderr
        lost.wait_for_hits(1)
        partitions = committed_in(broker.bootstrap_servers, "orders").values()
    ids = [[int(each.record.value) for each in records] for records in partitions]
    assert sorted(itertools.chain(*ids)) == list(range(16_000))
    assert all(own == sorted(own) for own in ids)
    assert len(cluster.executors_of(0) | cluster.executors_of(1)) == 3


BUCKET_JOB = """
import sys
from exactlog.pipeline import FilesMissingError, export_delta, export_iceberg, session

spark, where = session(), {"bootstrap": sys.argv[1], "bytes_per_task": 1}
export_delta(spark, target=f"{sys.argv[2]}/delta", **where)
export_iceberg(spark, target=f"{sys.argv[2]}/iceberg", **where)
try:
    export_delta(spark, target="/proc/self/cwd/lake", **where)
except FilesMissingError:
    sys.exit(0)
sys.exit("the export to a directory that only the driver has succeeded")
"""


def test_workers_without_a_shared_disk_export_to_a_bucket(cluster, wheel, s3, tmp_path, monkeypatch):
    """The workers started without `AWS_*` variables, and each executor has a working directory of its own."""
    s3.export(monkeypatch)
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path / "home"))
    lake, home = f"s3://{s3.create_bucket()}/lake", spark_home()
    (tmp_path / "job.py").write_text(BUCKET_JOB)
    python = python_without("exactlog", tmp_path / "machine")
    given = ["--master", cluster.url, "--py-files", wheel, "--executor-memory", "512m"]
    given += ["--conf", "spark.executorEnv.AWS_EC2_METADATA_DISABLED=true"]
    with Broker() as broker:
        broker.create_topic("orders", partitions=4)
        for number in range(4):
            BrokerWriter(broker, "orders", partition=number).plain(b"%d" % number)
        done = subprocess.run(
            [home / "bin" / "spark-submit", *given, "job.py", broker.bootstrap_servers, lake],
            cwd=tmp_path,
            env={**os.environ, "SPARK_HOME": str(home), "PYSPARK_PYTHON": str(python), "SPARK_LOCAL_IP": "127.0.0.1"},
            capture_output=True,
            text=True,
            timeout=2 * JOB_SECONDS,
            check=False,
        )

    assert done.returncode == 0, done.stdout + done.stderr
    for table in (Delta(f"{lake}/delta"), Iceberg(f"{lake}/iceberg")):
        assert sorted(table.rows()["value"].to_pylist()) == [b"0", b"1", b"2", b"3"]
    assert DeltaTable(tmp_path / "lake").version() == 0
