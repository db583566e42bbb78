"""Fixed seeds of the outbox. `make simulate` searches new ones."""

import pytest

from tests.peers.gate import skip_without_peer
from tests.peers.postgresql import postgresql_programs
from tests.simulation.running import simulate

pytestmark = pytest.mark.slow


@pytest.mark.quick
def test_fixed_seeds_on_sqlite_pass():
    output = simulate("outbox", "--seed", 0, "--seeds", 3)
    assert all(step in output for step in ("SIGKILL", "lose_responses", "restore_the_database", "restore_the_log"))
    assert "merged rows" in output


@pytest.mark.peer
def test_fixed_seeds_on_postgresql_pass():
    with skip_without_peer():
        postgresql_programs()
    assert "5 seeds" in simulate("outbox", "--seed", 3, "--seeds", 5, "--postgresql")
