"""Fixed seeds of the event journal's feeds. `make simulate` searches new ones."""

import pytest

from tests.simulation.running import check_fixed_seeds, simulate

pytestmark = pytest.mark.slow


@pytest.mark.quick
@pytest.mark.timeout(1200)
def test_fixed_seeds_pass_and_replay():
    check_fixed_seeds("feeds", 7)


def test_notifications_and_projections_are_right_with_real_threads():
    output = simulate("feeds", "--real-time", "--seed", 4, "--seeds", 2)

    assert "notifications" in output
    assert "delivered events" in output
