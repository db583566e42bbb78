"""Fixed seeds of the write-ahead log. `make simulate` searches new ones."""

import pytest

from tests.simulation.running import check_fixed_seeds

pytestmark = [pytest.mark.slow, pytest.mark.quick]


def test_fixed_seeds_pass_and_replay():
    check_fixed_seeds("wal", 14)
