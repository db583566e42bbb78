"""Draws ratios to a peer as an SVG bar chart on a logarithmic axis. The bars start at 1x, which is parity."""

import math
from collections.abc import Sequence
from dataclasses import dataclass
from html import escape

TICKS = (0.1, 0.3, 1, 3, 10)
RATIO_MIN, RATIO_MAX = 0.05, 20
WIDTH, AXIS_LEFT, AXIS_RIGHT, TOP, ROW_HEIGHT = 960, 540, 900, 34, 36
TITLE = "Rate as a multiple of the peer's. A black line is the range of the rounds."
STYLE = "font: 13px sans-serif"
FASTER, SLOWER = "#2b7bba", "#d9822b"


@dataclass(frozen=True)
class Bar:
    """One row of the chart."""

    work: str
    peer: str
    ratio: float
    lowest: float
    highest: float


def bar_chart(bars: Sequence[Bar], *, warning: str = "") -> str:
    """Return the SVG document. A warning replaces its title."""
    bottom = TOP + ROW_HEIGHT * len(bars)
    lines = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{bottom + 26}" style="{STYLE}">',
        '<rect width="100%" height="100%" fill="white"/>',
        f'<text x="10" y="20" font-weight="bold">{_text(warning or TITLE)}</text>',
    ]
    for tick in TICKS:
        lines += [
            f'<path d="M{_x(tick)} {TOP}V{bottom}" stroke="{"#666" if tick == 1 else "#ddd"}"/>',
            f'<text x="{_x(tick)}" y="{bottom + 16}" text-anchor="middle">{tick:g}x</text>',
        ]
    for index, bar in enumerate(bars):
        y = TOP + ROW_HEIGHT * index
        colour = FASTER if bar.ratio >= 1 else SLOWER
        lines += [
            f'<text x="10" y="{y + 15}">{_text(bar.work)}</text>',
            f'<text x="10" y="{y + 29}" font-size="11" fill="#666">{_text(bar.peer)}</text>',
            f'<path d="M{_x(1)} {y + 18}H{_x(bar.ratio)}" stroke="{colour}" stroke-width="16"/>',
            f'<path d="M{_x(bar.lowest)} {y + 18}H{_x(bar.highest)}" stroke="black" stroke-width="2"/>',
            f'<text x="{WIDTH - 10}" y="{y + 22}" text-anchor="end">{bar.ratio:.2f}x</text>',
        ]
    return "\n".join([*lines, "</svg>\n"])


def _x(ratio: float) -> int:
    share = math.log(min(max(ratio, RATIO_MIN), RATIO_MAX) / RATIO_MIN, RATIO_MAX / RATIO_MIN)
    return round(AXIS_LEFT + share * (AXIS_RIGHT - AXIS_LEFT))


def _text(markdown: str) -> str:
    return escape(markdown.replace("`", ""))
