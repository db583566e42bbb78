"""Declarative pipelines and lookups, as clients of one Spark Connect server."""

import json
import os
import subprocess
import sys
from importlib.util import find_spec

import pytest

from demo.ports import reserve_ports
from exactlog.testing import Broker
from tests.architecture.snippets import USUAL_PORT, blocks
from tests.peers.gate import skip_without_peer
from tests.peers.toolchain import PROJECT, PeerMissingError, require_tools
from tests.support.written_topics import committed_in, committed_values

pytestmark = [pytest.mark.peer, pytest.mark.timeout(1200), pytest.mark.xdist_group("own_spark")]

CLIENT_TIMEOUT_S = 300
SERVER = """
import sys
from exactlog.pipeline import session

config = {
    "spark.plugins": "org.apache.spark.sql.connect.SparkConnectPlugin",
    "spark.connect.grpc.binding.address": "127.0.0.1",
    "spark.connect.grpc.binding.port": sys.argv[1],
    "spark.sql.pipelines.maxFlowRetryAttempts": "0",
    "spark.io.encryption.enabled": "true",  # The rows of a plain write then pass through the driver, as on a cluster.
}
with session("local[2]", config=config):
    print("ready", flush=True)
    sys.stdin.read()
"""
SECOND_FLOW = """
@dp.append_flow(target="{sink}")
def cup_orders():
    orders = spark.readStream.format("exactlog").load(**broker, topics="orders", valueSchema="id BIGINT, item STRING")
    return orders.where("item = 'cup'").select("id", "item")
"""
SECOND_SINK = 'dp.create_sink("cup", "exactlog", {**broker, "topic": "tea-1", "txnAppId": "cup", "keyColumn": "id"})\n'
# An order with n parts becomes n rows of 500 KB that cannot be compressed.
LARGE_ROWS = """
def large_rows(spark, address):
    orders = spark.readStream.format("exactlog").load(bootstrap=address, topics="orders", valueSchema="parts INT")
    parts = orders.selectExpr("offset", "explode(sequence(1, parts)) AS part")
    noise = "aes_encrypt(repeat(string(part % 10), 500000), repeat('k', 16), 'CBC')"
    return parts.selectExpr("concat(offset, '.', part) AS key", f"{noise} AS value")
"""
LARGE_FLOW = """
from pyspark import pipelines as dp
from pyspark.sql import SparkSession

options = {options}
dp.create_sink("out", "exactlog", options)
dp.append_flow(target="out", name="large")(lambda: large_rows(SparkSession.active(), options["bootstrap"]))
"""
LARGE_STREAM = """
import os, sys
from pyspark.sql import SparkSession
from exactlog.pipeline import exactly_once_sink, register

spark, address = SparkSession.builder.getOrCreate(), sys.argv[1]
register(spark)
writer = large_rows(spark, address).writeStream.option("checkpointLocation", os.path.abspath("checkpoint"))
if sys.argv[2] == "format":
    writer = writer.format("exactlog").options(bootstrap=address, topic="out", txnAppId="out")
else:
    writer = writer.foreachBatch(exactly_once_sink(bootstrap=address, topic="out", txn_app_id="out"))
writer.trigger(availableNow=True).start().awaitTermination()
"""
LOOKUPS = """
import os, sys
from confluent_kafka import Producer
from pyspark.sql import SparkSession
from exactlog.pipeline import exactly_once_sink, register, report_lag
from exactlog.pipeline.lag import reporter

spark, address = SparkSession.builder.getOrCreate(), sys.argv[1]
register(spark)

def joined(rows):
    customers = rows.sparkSession.read.format("exactlog").load(bootstrap=address, subscribe="customers")
    return rows.join(customers, "value").select("value")

orders = spark.readStream.format("exactlog").load(bootstrap=address, topics="orders")
if sys.argv[2] == "format":
    reporter._POLL_S = 3600  # Only the report at exit can see the batches.
    writer = joined(orders).writeStream.format("exactlog").options(bootstrap=address, topic="out", txnAppId="out")
else:
    sink = exactly_once_sink(bootstrap=address, topic="out", txn_app_id="out")
    writer = orders.writeStream.foreachBatch(lambda rows, number: sink(joined(rows), number))
query = writer.start(checkpointLocation=os.path.abspath("checkpoint"))
report_lag(query, bootstrap=address, lag_group="out")
producer = Producer({"bootstrap.servers": address})
for customer in ("ana", "bo"):
    for topic in ("customers", "orders"):
        producer.produce(topic, customer)
        producer.flush()
    for _ in range(2):  # The first wait can end on a poll that began before the order was written.
        query.processAllAvailable()
query.stop()
"""
EXPORT = """
import sys
from pyspark.sql import SparkSession
from exactlog.pipeline import export_parquet

spark = SparkSession.builder.getOrCreate()
export_parquet(spark, bootstrap=sys.argv[1], topics=["orders"], target="on-a-laptop")
spark.conf.set("fs.defaultFS", "viewfs://cluster/")
export_parquet(spark, bootstrap=sys.argv[1], topics=["orders"], target="on-a-cluster")
"""


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    """The environment of a client."""
    with skip_without_peer():
        require_tools("java")
        if find_spec("grpc_status") is None:
            raise PeerMissingError("Spark Connect needs grpcio-status, which make test-full installs")
    (port,) = reserve_ports(1)
    command, folder = [sys.executable, "-c", SERVER, str(port)], tmp_path_factory.mktemp("server")
    with subprocess.Popen(command, cwd=folder, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as running:
        assert "ready\n" in running.stdout
        yield os.environ | {"SPARK_REMOTE": f"sc://127.0.0.1:{port}", "no_grpc_proxy": "127.0.0.1"}


@pytest.fixture
def broker():
    with Broker() as running:
        running.create_topic("orders")
        yield running


def run_client(server, folder, *arguments):
    command, output = [sys.executable, *arguments], {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    return subprocess.run(command, cwd=folder, env=server, text=True, check=False, timeout=CLIENT_TIMEOUT_S, **output)


def test_declarative_pipeline_of_the_guide_is_exact_and_its_rules_are_checked(server, broker, tmp_path):
    def run(flows, *arguments, hint=""):
        (tmp_path / "flows.py").write_text(flows.replace(USUAL_PORT, str(broker.port)))
        done = run_client(server, tmp_path, "-m", "pyspark.pipelines.cli", "run", *arguments)
        assert done.returncode == (1 if hint else 0), done.stdout
        assert hint in done.stdout, done.stdout

    def ids_in(topic):
        return [json.loads(value)["id"] for value in committed_values(broker.bootstrap_servers, topic)]

    page = [block.text for block in blocks((PROJECT / "docs/spark.md").read_text())]
    (example,) = [text for text in page if "dp.create_sink" in text]
    (spec,) = [text for text in page if "libraries:" in text]
    (tmp_path / "spark-pipeline.yml").write_text(spec.replace("/var/lib/shop", str(tmp_path)))
    for number, item in enumerate(["tea", "cup", "tea"], start=1):
        broker.produce("orders", json.dumps({"id": number, "item": item}))

    run(example)
    run(example + SECOND_FLOW.format(sink="tea"), hint="its own sink")
    assert ids_in("tea-1") == [1, 3]

    broker.produce("orders", '{"id":4,"item":"tea"}')
    run(example + SECOND_SINK + SECOND_FLOW.format(sink="cup"))
    run(example, "--full-refresh-all", hint="a full refresh")
    run(example.replace("tea-1", "tea-2"))

    assert sorted(ids_in("tea-1")) == [1, 2, 3, 4]
    assert ids_in("tea-2") == [1, 3, 4]


@pytest.mark.parametrize("kind", ["pipeline", "stream"])
def test_micro_batch_above_the_drivers_limit_continues_by_following_the_error(server, broker, tmp_path, kind):
    def run(*, follows_hint=False):
        if kind == "stream":
            way = "sink" if follows_hint else "format"
            return run_client(server, tmp_path, "-c", LARGE_ROWS + LARGE_STREAM, broker.bootstrap_servers, way)
        options = {"bootstrap": broker.bootstrap_servers, "topic": "out", "txnAppId": "out"}
        options |= {"stagingLocation": str(tmp_path / "staged")} if follows_hint else {}
        (tmp_path / "flows.py").write_text(LARGE_ROWS + LARGE_FLOW.format(options=options))
        return run_client(server, tmp_path, "-m", "pyspark.pipelines.cli", "run")

    def keys():
        return [each.record.key.decode() for each in committed_in(broker.bootstrap_servers, "out")[0]]

    spec = f"name: large\nstorage: file://{tmp_path}/storage\nlibraries:\n  - glob:\n      include: flows.py\n"
    (tmp_path / "spark-pipeline.yml").write_text(spec)
    broker.produce("orders", {"parts": 2})
    small = run()
    assert small.returncode == 0, small.stdout
    broker.produce("orders", {"parts": 290})
    large = run()
    assert large.returncode == 1, large.stdout
    assert all(name in large.stdout for name in ("WriteTooLargeError", "exactly_once_sink", "stagingLocation"))
    assert keys() == ["0.1", "0.2"]

    continued = run(follows_hint=True)

    assert continued.returncode == 0, continued.stdout
    assert keys() == ["0.1", "0.2", *(f"1.{part}" for part in range(1, 291))]
    assert list(tmp_path.glob("staged/*")) == []


def test_export_to_a_path_warns_only_if_the_server_has_another_default_file_system(server, broker, tmp_path):
    done = run_client(server, tmp_path, "-c", EXPORT, broker.bootstrap_servers)

    assert done.returncode == 0, done.stdout
    assert done.stdout.count("to the driver's disk") == done.stdout.count("on-a-cluster to the driver's disk") == 1


@pytest.mark.parametrize("way", ["format", "foreachBatch"])
def test_lookup_has_the_new_records_in_each_micro_batch(server, broker, tmp_path, way):
    broker.create_topic("customers")

    done = run_client(server, tmp_path, "-c", LOOKUPS, broker.bootstrap_servers, way)

    assert done.returncode == 0, done.stdout
    assert committed_values(broker.bootstrap_servers, "out") == [b"ana", b"bo"]
    assert "cannot report" not in done.stdout
    broker.wait_until_consumed("exactlog-reader-out", "orders")
