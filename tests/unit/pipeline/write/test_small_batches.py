"""The forecast that decides whether the driver tries to collect a micro-batch."""

import pytest

from exactlog.pipeline.write.small_batches import SizeForecast

SMALL, BURST = 120, 1_000_000


def attempts(sizes):
    """Return the sizes of the micro-batches that the driver tries to collect."""
    forecast, tried = SizeForecast(), []
    for size in sizes:
        if forecast.expects_small:
            tried.append(size)
            if size == BURST:
                forecast.note_miss()
        forecast.note_written(size)
    return tried


def test_collecting_starts_after_the_backlog():
    assert attempts([BURST, BURST, SMALL, 1, 2]) == [1, 2]


@pytest.mark.parametrize("gap", [1, 7, 60, 999])
def test_only_the_first_of_regular_bursts_is_computed_twice(gap):
    assert attempts(([SMALL] * gap + [BURST]) * 20).count(BURST) == 1


@pytest.mark.parametrize(("before", "wait"), [(1, 8), (30, 60), (50_000, 1_000)])
def test_collecting_resumes_after_a_burst(before, wait):
    assert attempts([SMALL] * before + [BURST] + [SMALL] * wait + [1])[-2:] == [BURST, 1]
