"""The same steps through Spark Connect, and on the PySpark of the Python that `OTHER_SPARK_PYTHON` names."""

import json
import os
import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path

import pytest

from demo.ports import reserve_ports
from exactlog.testing import Broker
from tests.peers import PROJECT
from tests.peers.gate import skip_without_peer
from tests.peers.toolchain import PeerMissingError, require_tools
from tests.support.transactions import BrokerWriter
from tests.support.written_topics import committed_values, recorded_offsets

pytestmark = [pytest.mark.peer, pytest.mark.timeout(1200), pytest.mark.xdist_group("own_spark")]

VALUES = [b'{"id":1}', b'{"id":2}', b'{"id":3}']


def check_steps(python, folder, *arguments, **environment):
    with Broker() as broker:
        broker.create_topic("orders")
        BrokerWriter(broker, "orders").plain(*VALUES)
        program = Path(__file__).with_name("portable_program.py")
        done = subprocess.run(
            [python, "-P", program, broker.bootstrap_servers, folder, *arguments],
            cwd=folder,
            env=os.environ | environment,
            capture_output=True,
            text=True,
            check=False,
        )
        assert done.returncode == 0, done.stderr
        results = json.loads((folder / "results.json").read_text())
        assert results == {
            "version": results["version"],
            "read": [1, 2, 3],
            "written": [True, False],
            "sink": [None, None, "two-queries"],
            "unidentified": [None, None, "input-changed" if arguments else "two-queries"],
            "threads": [None, "two-queries"],
            "plain": None,
            "limit": "invalid-option" if results["version"].startswith(("4.0.", "4.1.")) else None,
            "exported": 3,
        }, done.stderr
        for topic in ("written", "streamed", "plain"):
            assert committed_values(broker.bootstrap_servers, topic) == VALUES
        assert [int(record.value) for record in broker.records("ordered")] == list(range(400))
        assert committed_values(broker.bootstrap_servers, "lines") == [b"a"]
        for topic in ("left", "right"):
            assert committed_values(broker.bootstrap_servers, topic) == [b"a", b"b"]
        _, metadata = recorded_offsets(broker.bootstrap_servers, "b")["streamed", 0]
        assert json.loads(metadata).get("consecutive", False) == bool(arguments), "only Spark Connect relies on gaps"


def test_pipeline_works_through_spark_connect(tmp_path):
    with skip_without_peer():
        require_tools("java")
        if find_spec("grpc") is None:
            raise PeerMissingError("Spark Connect needs grpcio, which make test-full installs")
    (port,) = reserve_ports(1)

    check_steps(sys.executable, tmp_path, str(port), no_grpc_proxy="127.0.0.1")


@pytest.mark.long
def test_pipeline_works_on_another_version_of_spark(tmp_path):
    with skip_without_peer():
        if "OTHER_SPARK_PYTHON" not in os.environ:
            raise PeerMissingError("set OTHER_SPARK_PYTHON to a Python that has another version of PySpark")
    python = os.environ["OTHER_SPARK_PYTHON"]
    # The tests' archive of Java classes fits only the locked Spark.
    check_steps(python, tmp_path, PYTHONPATH=str(PROJECT / "src"), PYSPARK_PYTHON=python, SPARK_SUBMIT_OPTS="")
