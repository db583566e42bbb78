"""Fixed seeds of a group that reads its input again. `make simulate` searches new ones."""

import pytest

from exactlog.eos.processing.group.standby import Standby
from exactlog.eos.processing.input.assignment import Assignment
from exactlog.eos.processing.passes import Passes
from exactlog.testing import Broker
from tests.simulation.replays.search import BROKER_CONFIG, failing_starts, run_seed
from tests.simulation.running import simulate

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]


def test_fixed_seeds_pass():
    output = simulate("replays", "--seed", 0, "--seeds", 12)
    assert all(fault in output for fault in ("rewinds", "deleted groups", "redriven letters", "hung workers"))


def skip_first_record(assignment, key, start_offset, *others, begin=Assignment.begin, **options):
    partition = begin(assignment, key, start_offset, *others, **options)
    partition.last_polled_offset = partition.start_offset
    return partition


@pytest.mark.parametrize(
    ("owner", "method", "planted", "stall_s", "finding"),
    [
        (Assignment, "begin", skip_first_record, 60, "are missing"),
        (Passes, "is_replaced", lambda *_: False, 60, "are doubled"),
        (Standby, "may_handle", lambda _: False, 3, "has stalled"),
    ],
    ids=["skip", "copy", "stall"],
)
def test_search_finds_a_planted_fault(monkeypatch, owner, method, planted, *, stall_s, finding):
    monkeypatch.setattr(owner, method, planted)
    with Broker(config=BROKER_CONFIG) as broker, failing_starts() as runs:
        seeds = (run_seed(seed, broker, runs, stall_s=stall_s) for seed in range(6))

        assert any(finding in failure for run in seeds for failure in run.failures)
