"""A slow broker is measured; only one that stands still ends a measurement."""

import pytest

from bench.librdkafka_load import drain


class Countdown(list):
    """How many records a producer has left: at first, and after each wait."""

    def __len__(self):
        return self[0]

    def flush(self, _seconds):
        self.pop(0)
        return self[0]


@pytest.mark.parametrize("left", [[0, 0], [9, 0], [*range(1_000, -1, -1)], [9, 9], [9, 5, 4, 4]])
def test_it_waits_until_all_is_delivered_or_a_wait_brings_nothing(left):
    assert drain(Countdown(left)) == left[-1]
