"""Replaces the random step of a restored broker's epoch with fixed ones.

Tests restore a log twice within seconds, so only that step separates the two histories. It has 1,000 values, and one
run in a thousand would give both histories the same epoch.
"""

import random
from collections.abc import Iterator
from itertools import cycle
from types import SimpleNamespace
from unittest.mock import patch

import pytest

from exactlog.storage.catalog import owner_epoch

STEPS = (517, 941, 211, 733, 0, 419, 839, 103, 631, 313)
"""Indexes into the allowed steps. They lie further apart than the seconds between a test's restores."""


@pytest.fixture(autouse=True)
def distinct_epoch_steps() -> Iterator[None]:
    """Does not use `monkeypatch`, because the test's own patches would then outlast its other fixtures."""
    steps = cycle(STEPS)
    fixed = SimpleNamespace(choice=lambda allowed: allowed[next(steps)], SystemRandom=random.SystemRandom)
    with patch.object(owner_epoch, "random", fixed):
        yield
