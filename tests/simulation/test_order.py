"""Fixed seeds of a processor with several topics. `make simulate` searches new ones."""

import pytest

from exactlog.eos.processing.input.merge import TimeMerge
from exactlog.eos.processing.order.ends import LogEnds
from exactlog.testing import Broker
from tests.peers.apache_kafka import kafka_jars
from tests.peers.gate import skip_without_peer
from tests.simulation.order.run import PROTOCOLS
from tests.simulation.order.search import observed, run_seed
from tests.simulation.running import simulate

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("count", [pytest.param(6, marks=pytest.mark.quick), 60])
def test_fixed_seeds_pass(count):
    output = simulate("order", "--seed", 0, "--seeds", count)
    assert all(f"{count // 3} {protocol} seeds" in output for protocol in PROTOCOLS)


@pytest.mark.peer
def test_fixed_seeds_pass_on_apache_kafka():
    with skip_without_peer():
        kafka_jars()
    output = simulate("order", "--kafka", "--seed", 0, "--seeds", 18)
    assert all(fault in output for fault in ("holds", "rebalances", "open writes", "database outages"))


@pytest.mark.parametrize(
    ("owner", "method", "finding"), [(TimeMerge, "make_room", "has stalled"), (LogEnds, "has_unread", "has overtaken")]
)
def test_search_finds_a_planted_fault(monkeypatch, owner, method, finding):
    monkeypatch.setattr(owner, method, lambda *_: False)
    with Broker() as broker, observed() as silences:
        runs = (run_seed(seed, broker.bootstrap_servers, silences, stall_s=3) for seed in range(0, 30, 3))

        assert any(finding in failure for run in runs for failure in run.failures)
