"""Fixed seeds of `Processor` and of transaction blocks. `make simulate` searches new ones."""

import pytest

from tests.peers.gate import skip_without_peer
from tests.peers.postgresql import postgresql_programs
from tests.simulation.running import simulate

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900)]


@pytest.mark.peer
def test_fixed_seeds_with_a_database_pass():
    with skip_without_peer():
        postgresql_programs()
    assert "6 database seeds" in simulate("processor", "--seed", 0, "--seeds", 6, "--only", "database")


def test_fixed_seeds_without_a_database_pass():
    kinds = ["serial", "concurrent", "blocks"]
    output = simulate("processor", "--seed", 0, "--seeds", 8, "--only", *kinds)
    assert all(f"{kind} seeds" in output for kind in kinds)


def test_fixed_seeds_with_both_protocols_pass():
    output = simulate("processor", "--seed", 100, "--seeds", 3, "--mixed", "--only", "serial", "concurrent")
    assert output.count(" and consumer") == 3


@pytest.mark.parametrize("kind", ["serial", pytest.param("database", marks=pytest.mark.peer)])
def test_fixed_seeds_with_a_batch_handler_pass(kind):
    if kind == "database":
        with skip_without_peer():
            postgresql_programs()
    assert "3 seeds with lists" in simulate("processor", "--seed", 200, "--seeds", 3, "--lists", "--only", kind)
