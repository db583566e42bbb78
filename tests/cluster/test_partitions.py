"""librdkafka, Java, franz-go and aiokafka keep their guarantees while members are killed, frozen and cut off."""

import sys

import pytest

from tests.cluster.namespaces import run_isolated, why_unavailable
from tests.cluster.partition_scenario import LIBRARIES
from tests.conformance.clients.adapters import CLIENTS
from tests.peers.gate import skip_without_peer
from tests.peers.toolchain import PeerMissingError

pytestmark = [pytest.mark.peer, pytest.mark.slow, pytest.mark.timeout(1200)]


def test_history_is_clean_and_zombies_are_fenced_under_signals_and_partitions(etcd_program, tmp_path):
    with skip_without_peer():
        for library in LIBRARIES:
            CLIENTS[library].copy_command("")  # builds the program, which cannot download in the namespaces
        if (reason := why_unavailable()) is not None:
            raise PeerMissingError(reason)
    done = run_isolated("tests.cluster.partition_scenario", str(tmp_path), str(etcd_program), timeout_s=900)
    assert done.returncode == 0, f"{done.stdout}\n{done.stderr[-8000:]}\nThe logs and the history are in {tmp_path}."
    sys.stdout.write(done.stdout)
