"""A job gives the same rows with Spark's Kafka connector and with `format("exactlog")`, for each option."""

import json
import subprocess
import sys

import pytest
from confluent_kafka import Producer, TopicPartition
from confluent_kafka.admin import AdminClient

from exactlog.testing import Broker
from tests.peers import PROJECT
from tests.peers.gate import skip_without_peer
from tests.peers.spark_jars import spark_jars
from tests.support.transactions import BrokerWriter

pytestmark = [pytest.mark.peer, pytest.mark.timeout(1800), pytest.mark.xdist_group("own_spark")]

ORDERS = {"subscribe": "orders"}
CUT = {"subscribe": "cut", "startingOffsets": {"cut": {"0": 1}}}


def of_orders(zero, one):
    return {"orders": {"0": zero, "1": one}}


# Each case has its options and the number of rows, or None if the job must fail.
READS = {
    "subscribe": ({"subscribe": "orders, cut", "kafka.group.id": "g", "maxOffsetsPerTrigger": 1}, 16),
    "subscribePattern": ({"subscribePattern": "^ord.*s$|cu"}, 16),
    "assign": ({"assign": {"orders": [1]}}, 6),
    "includeHeaders": (ORDERS | {"includeHeaders": True}, 12),
    "offsets": (ORDERS | {"startingOffsets": of_orders(2, -2), "endingOffsets": of_orders(-1, 3)}, 7),
    "timestamps": (ORDERS | {"startingTimestamp": 1500, "endingTimestamp": 4000}, 4),
    "timestamps by partition": (
        ORDERS | {"startingOffsetsByTimestamp": of_orders(0, 5000), "endingOffsetsByTimestamp": of_orders(2001, 9000)},
        4,
    ),
    "no record at the time": (ORDERS | {"startingTimestamp": 9000}, None),
    "strategy": (ORDERS | {"startingTimestamp": 9000, "startingOffsetsByTimestampStrategy": "latest"}, 0),
    "minPartitions": (ORDERS | {"minPartitions": 3, "maxRecordsPerPartition": 4}, 12),
    "partition not listed": (ORDERS | {"startingOffsets": {"orders": {"0": 1}}}, None),
    "read_committed": ({"subscribe": "aborted"}, 1),
    "read_uncommitted": ({"subscribe": "aborted", "kafka.isolation.level": "read_uncommitted"}, 2),
    "lost records": (CUT, None),
    "failOnDataLoss": (CUT | {"failOnDataLoss": False}, 4),
}
STREAMS = {
    "stream from latest": (ORDERS, 0),
    "stream from offsets": (ORDERS | {"startingOffsets": of_orders(4, -1), "minOffsetsPerTrigger": 1}, 2),
    "stream from a time": ({"subscribePattern": "orders", "startingTimestamp": 5000}, 4),
    "maxOffsetsPerTrigger": ({"assign": {"orders": [0]}, "startingOffsets": "earliest", "maxOffsetsPerTrigger": 4}, 6),
}
COUNTS = {case: count for case, (_, count) in (READS | STREAMS).items()} | {
    "batch write": 10,
    "stream write": 10,
    "stream that accepts loss": 3,
    "stream that loses records": None,
}


def write(broker):
    producer = Producer({"bootstrap.servers": broker.bootstrap_servers})
    for topic, partitions in (("orders", 2), ("cut", 1), ("shrinking", 1)):
        broker.create_topic(topic, partitions, {"retention.ms": -1})
        for partition in range(partitions):
            for number in range(6):
                fields = {"key": b"k%d" % number, "headers": [("h", b"1"), ("h", None)]} if number else {}
                producer.produce(topic, b"v%d" % number, partition=partition, timestamp=1000 * (number + 1), **fields)
    assert producer.flush(30) == 0
    admin = AdminClient({"bootstrap.servers": broker.bootstrap_servers})
    next(iter(admin.delete_records([TopicPartition("cut", 0, 2)]).values())).result(30)
    for topic in ("aborted", "kafka-batch", "kafka-stream", "exactlog-batch", "exactlog-stream"):
        broker.create_topic(topic, 3)
    writer = BrokerWriter(broker, "aborted")
    writer.write(1, b"aborted")
    writer.abort(1)
    writer.plain(b"kept")


@pytest.fixture(scope="module")
def results(tmp_path_factory):
    with skip_without_peer():
        jars = spark_jars()
    folder = tmp_path_factory.mktemp("port")
    with Broker() as broker:
        write(broker)
        order = {
            "bootstrap": broker.bootstrap_servers,
            "folder": str(folder),
            "jars": [str(jar) for jar in jars],
            "reads": {case: options for case, (options, _) in READS.items()},
            "streams": {case: options for case, (options, _) in STREAMS.items()},
        }
        command = [sys.executable, "-m", "tests.pipeline.kafka_port_program", json.dumps(order)]
        done = subprocess.run(command, cwd=PROJECT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return json.loads((folder / "results.json").read_text()) | {"warnings": done.stderr}


@pytest.mark.parametrize("case", COUNTS)
def test_job_gives_the_same_result_with_both_formats(results, case):
    theirs, ours = results[case]["kafka"], results[case]["exactlog"]

    if COUNTS[case] is None:
        assert "error" in theirs
        assert "exactlog." in ours["error"]
    else:
        assert ours == theirs
        assert len(ours["rows"]) == COUNTS[case]


def test_accepted_losses_reach_the_programs_log(results):
    assert "topic cut, partition 0: offsets 1 to 1 " in results["warnings"]
    assert "topic shrinking, partition 0: offsets 1 to 2 " in results["warnings"]
