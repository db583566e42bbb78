"""A few seeds for `make test-lowest`, which names this file. No tier collects it, because the full one has more."""

import pytest

from tests.simulation.exports.search import run_seed


@pytest.mark.parametrize("seed", range(5))
def test_seed_passes(seed):
    run_seed(seed)
