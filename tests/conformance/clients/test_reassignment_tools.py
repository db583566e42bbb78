"""Kafka's tools for reassignments and elections report what the broker really does."""

import json
import subprocess

import pytest

from exactlog.testing import Broker
from tests.peers.apache_kafka import kafka_jars
from tests.peers.gate import skip_without_peer
from tests.peers.java_options import QUICK_START


@pytest.mark.peer
def test_tools_accept_the_current_assignment_and_need_no_election(tmp_path):
    def run(tool, *arguments):
        with skip_without_peer():
            java = ["java", *QUICK_START, "-cp", f"{kafka_jars()}/*", f"org.apache.kafka.tools.{tool}"]
        command = [*java, "--bootstrap-server", broker.bootstrap_servers, *arguments]
        result = subprocess.run(command, capture_output=True, text=True, check=False, timeout=100)
        return result.returncode, result.stdout + result.stderr

    def reassign(action):
        return run("reassign.ReassignPartitionsCommand", action, "--reassignment-json-file", plan)

    plan = tmp_path / "plan.json"
    plan.write_text(json.dumps({"version": 1, "partitions": [{"topic": "orders", "partition": 0, "replicas": [1]}]}))
    election = ("--election-type", "preferred", "--topic", "orders", "--partition", "0")
    with Broker() as broker:
        broker.create_topic("orders")
        results = {
            "Successfully started": reassign("--execute"),
            "orders-0 is completed": reassign("--verify"),
            "Valid replica already elected": run("LeaderElectionCommand", *election),
        }

    for expected, (exit_code, output) in results.items():
        assert exit_code == 0, output
        assert expected in output
