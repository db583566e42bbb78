"""Fixed seeds of the event journal's commands. `make simulate` searches new ones."""

import pytest

from tests.simulation.running import check_fixed_seeds, simulate

pytestmark = pytest.mark.slow


@pytest.mark.quick
@pytest.mark.timeout(1200)
def test_fixed_seeds_pass_and_replay():
    check_fixed_seeds("commands", 36)


@pytest.mark.peer
def test_commands_are_right_on_postgresql(postgresql):
    simulate("commands", "--store", postgresql.create_database(), "--seed", 0, "--seeds", 4)


@pytest.mark.peer
def test_commands_are_right_on_cassandra(apache_cassandra):
    store = f"cassandra://127.0.0.1:{apache_cassandra.port}/simulation"
    simulate("commands", "--store", store, "--seed", 0, "--seeds", 4)
