"""The load generator tolerates a slow broker and gives up only on a stalled one."""

import pytest

from bench.librdkafka_load import drain


class Countdown(list):
    """A fake producer that lists its undelivered record count at the start and after each flush."""

    def __len__(self):
        return self[0]

    def flush(self, _seconds):
        self.pop(0)
        return self[0]


@pytest.mark.parametrize("left", [[0, 0], [9, 0], [*range(1_000, -1, -1)], [9, 9], [9, 5, 4, 4]])
def test_drain_waits_until_all_is_delivered_or_a_flush_makes_no_progress(left):
    assert drain(Countdown(left)) == left[-1]
