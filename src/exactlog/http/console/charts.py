"""Computes the geometry of the console's charts, which the template draws as SVG."""

import math
from collections.abc import Sequence
from itertools import groupby
from typing import Final

from msgspec import Struct

from exactlog.http import trends
from exactlog.http.activity import INTERVAL_MS, SAMPLES_MAX

WIDTH: Final = 600
HEIGHT: Final = 150


class Chart(Struct, frozen=True):
    """A time series with its newest value at the right edge.

    Attributes:
        line: the SVG path of the values. It has a gap where a value is missing.
        area: the SVG path of the area below the line.
        top: the value at the top edge.
        latest: the newest value that is not missing.
    """

    line: str
    area: str
    top: float
    latest: float | None
    peak: float
    minutes: int


def trend(series: trends.Series | None) -> Chart:
    """Return the chart of a topic or a group, which is empty before its first sample."""
    return chart([] if series is None else series.values(), trends.INTERVAL_MS)


def chart(values: Sequence[float | None], interval_ms: int = INTERVAL_MS) -> Chart:
    """Scale the values to `WIDTH` and `HEIGHT`."""
    present = [value for value in values if value is not None]
    peak = max(present, default=0)
    top = _round_up(peak)
    step, first = WIDTH / (SAMPLES_MAX - 1), SAMPLES_MAX - len(values)
    line = area = ""
    for is_missing, run in groupby(enumerate(values, first), key=lambda sample: sample[1] is None):
        if not is_missing:
            points = [(index * step, HEIGHT * (1 - (value or 0) / top)) for index, value in run]
            path = "M" + "L".join(f"{x:.1f} {y:.1f}" for x, y in points)
            line += f"{path}h0"  # a segment of length zero draws a single value as a dot
            area += f"{path}V{HEIGHT}H{points[0][0]:.1f}Z"
    return Chart(line, area, top, present[-1] if present else None, peak, SAMPLES_MAX * interval_ms // 60_000)


def _round_up(value: float) -> float:
    """Return the smallest round number above the value whose half is also round."""
    power = 10.0 ** math.floor(math.log10(max(value, 1)))
    return next(factor * power for factor in (2, 4, 6, 8, 10) if factor * power > value)
