"""Formats results for the terminal, and publishes them as bench/RESULTS.md, a chart and the README's headlines."""

from collections.abc import Sequence
from itertools import groupby
from pathlib import Path
from statistics import median
from typing import Final, NamedTuple

from bench.chart import Bar, bar_chart
from bench.results import Result, Results
from bench.rows import Row, Section

PAGE: Final = Path("bench", "RESULTS.md")
CHART: Final = Path("docs", "images", "performance.svg")
BEGIN: Final = "<!-- headlines: `make bench ARGS=--markdown` writes them -->"
END: Final = "<!-- end of headlines -->"
SMOKE_RUN: Final = "**These figures are from a smoke run, and say nothing about speed.**"
LEGEND: Final = """\
Each figure is the median of the rounds. A ratio above 1 means that exactlog is better: it is exactlog's figure divided
by the peer's for a rate, and the peer's divided by exactlog's for every other unit. The range is that of the single
rounds' ratios, or of the figure if there is no peer.
[Performance](../docs/performance.md) describes the work and explains the weak ratios."""


class Line(NamedTuple):
    """The cells of one row."""

    name: str
    work: str
    peer_name: str
    unit: str
    ours: str
    peer: str
    ratio: str
    spread: str
    p99: str
    rounds: str


HEADING: Final = Line(
    "Row", "Work", "Peer", "Unit", "exactlog", "Peer's figure", "Ratio", "Range", "P99 and the peer's, ms", "Rounds"
)


def number(value: float) -> str:
    return f"{value:,.{0 if value >= 100 else 1 if value >= 10 else 2}f}"


def compare(row: Row, result: Result) -> Bar | None:
    """Return the ratio of the medians and the range of the rounds' ratios, unless a side was not measured."""
    if result.ours is None or result.peer is None:
        return None
    rounds = [_ratio(row, *pair) for pair in zip(result.ours.values, result.peer.values, strict=True)]
    ratio = _ratio(row, median(result.ours.values), median(result.peer.values))
    return Bar(row.work, row.peer_name, ratio, min(rounds), max(rounds))


def _ratio(row: Row, ours: float, peer: float) -> float:
    return ours / peer if row.is_rate else peer / ours


def line(row: Row, result: Result) -> Line:
    if result.ours is None:
        return Line(row.name, row.work, row.peer_name, row.unit, "failed", "", "", "", "", "")
    values = result.ours.values
    bar = compare(row, result)
    ranged = (bar.lowest, bar.highest) if bar else values
    return Line(
        row.name,
        row.work,
        row.peer_name,
        row.unit,
        ours=number(median(values)),
        peer=number(median(result.peer.values)) if result.peer else "",
        ratio=f"{number(bar.ratio)}x" if bar else "",
        spread=f"{number(min(ranged))} to {number(max(ranged))}" if len(values) > 1 else "",
        p99=" and ".join(number(median(side.p99_ms)) for side in (result.ours, result.peer) if side and side.p99_ms),
        rounds=str(len(values)),
    )


def text_table(rows: Sequence[Row], results: Results) -> str:
    """Format the rows that have a result for a terminal, and list the failures."""
    known = [(row, results.rows[row.name]) for row in rows if row.name in results.rows]
    table = [(cells.name, *cells[3:]) for cells in [HEADING, *(line(row, result) for row, result in known)]]
    widths = [max(map(len, column)) for column in zip(*table, strict=True)]
    lines = ["  ".join([name.ljust(widths[0]), *map(str.rjust, cells, widths[1:])]).rstrip() for name, *cells in table]
    failures = [f"{row.name} failed: {result.error}" for row, result in known if result.error]
    return "\n".join([*lines, *_remarks(rows, results), *failures])


def publish(project: Path, sections: Sequence[Section], headlines: Sequence[str], results: Results) -> None:
    """Write the default rows' results into a checkout. A row without figures is named as such.

    Raises:
        ValueError: the README lacks its markers.
    """
    before, begin, rest = (project / "README.md").read_text(encoding="utf-8").partition(BEGIN)
    _, end, after = rest.partition(END)
    if not begin or not end:
        raise ValueError(f"README.md has no {BEGIN} ... {END}")
    rows = [row for section in sections for row in section.rows if row.is_default]
    measured = {row.name: row for row in rows if results.has_figures(row.name)}
    warning = [SMOKE_RUN] if results.is_quick else []

    lines = [line(measured[name], results.rows[name]) for name in headlines if name in measured]
    table = _markdown([(each.work, each.peer_name, *each[3:7]) for each in [HEADING, *lines]], text_columns=3)
    (project / "README.md").write_text("\n\n".join([before + begin, *warning, table, end + after]), encoding="utf-8")

    blocks = ["# Benchmark results", *warning, _circumstances(rows, results), LEGEND]
    for title, joined in groupby(sections, lambda section: section.title):
        shown = [row for section in joined for row in section.rows if row.name in measured]
        lines = [line(row, results.rows[row.name])._replace(name=f"`{row.name}`") for row in shown]
        if lines:
            blocks += [f"## {title}", _markdown([HEADING, *lines], text_columns=4), *_remarks(shown, results)]
    (project / PAGE).write_text("\n\n".join(blocks) + "\n", encoding="utf-8")

    rates = [compare(row, results.rows[row.name]) for row in measured.values() if row.is_rate]
    bars = [bar for bar in rates if bar is not None]
    (project / CHART).write_text(bar_chart(bars, warning=" ".join(warning).strip("*")), encoding="utf-8")


def _circumstances(rows: Sequence[Row], results: Results) -> str:
    known = {row.name: results.rows[row.name] for row in rows if row.name in results.rows}
    lengths = sorted({result.round_s for result in known.values() if not result.error})
    facts = {
        "Measured": f"on {results.date}, by `make bench ARGS=--markdown`, which writes this page",
        "Source": results.source,
        "Machine": results.machine,
        "Rounds": f"the sides alternate, and a rate is timed for {' or '.join(f'{each:g}' for each in lengths)} s",
        "Failed": ", ".join(f"`{name}`" for name, result in known.items() if result.error),
        "Not run": ", ".join(f"`{row.name}`" for row in rows if row.name not in known),
    }
    return "\n".join(f"- **{name}:** {fact}." for name, fact in facts.items() if fact)


def _remarks(rows: Sequence[Row], results: Results) -> list[str]:
    return list(dict.fromkeys(remark for row in rows for remark in results.rows.get(row.name, Result()).remarks))


def _markdown(table: Sequence[Sequence[str]], *, text_columns: int) -> str:
    rule = ["---" if column < text_columns else "--:" for column in range(len(table[0]))]
    return "\n".join(f"| {' | '.join(cells)} |" for cells in [table[0], rule, *table[1:]])
