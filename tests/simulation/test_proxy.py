"""Fixed seeds of real clients behind a faulty proxy. `make simulate` searches new ones."""

import pytest

from exactlog.testing import Broker
from tests.simulation.proxy.run import Run
from tests.simulation.proxy.search import PROGRAMS
from tests.simulation.running import simulate

pytestmark = pytest.mark.slow


@pytest.mark.quick
def test_one_seed_of_each_program_passes():
    output = simulate("proxy", "--seed", 0, "--seeds", len(PROGRAMS))
    assert all(f"1 {program}" in output for program in PROGRAMS)


def test_fixed_seeds_pass():
    output = simulate("proxy", "--seed", 5, "--seeds", 60, "--jobs", 20)
    assert all(fault in output for fault in ("lost responses", "cut connections", "stalls", "late requests"))


@pytest.mark.quick
def test_check_reports_lost_repeated_and_aborted_invoices():
    with Broker() as broker:
        run = Run(0, broker.bootstrap_servers)
        run.create_topics()
        orders = sorted(record.value for record in broker.records(run.orders))
        for invoice in [*(b"%b 0" % order for order in orders[2:]), b"0/1 1", b"1/5 2"]:
            broker.produce(run.invoices, invoice)
        run.note_abort(1, "a test")

        assert run.failures() == ["lost: 0/0", "repeated: 1/5", "committed after an abort: 0/1"]
