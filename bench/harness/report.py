"""Formats results for the terminal, and publishes them as bench/RESULTS.md, a chart and the README's headlines."""

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from itertools import groupby
from pathlib import Path
from typing import Final, NamedTuple

from bench.harness.chart import Bar, bar_chart
from bench.harness.published import Entry, Origin, Summary, store, summarize, updated
from bench.harness.results import Result, Results
from bench.harness.rows import TRANSACTION_ROUND_FACTOR, Row, Section, Side

PAGE: Final = Path("bench", "RESULTS.md")
TARGETS_PAGE: Final = Path("docs", "performance.md")
CHART: Final = Path("docs", "images", "performance.svg")
BEGIN: Final = "<!-- headlines: `make bench ARGS=--markdown` writes them -->"
END: Final = "<!-- end of headlines -->"
SMOKE_RUN: Final = "**These figures are from a smoke run, and say nothing about speed.**"
WRITTEN_BY: Final = (
    "`make bench ARGS=--markdown` writes this page. The last column of a row names the run that measured it."
)
LEGEND: Final = """\
Each figure is the median of the rounds, unless the peer's name says "best round".
A ratio above 1 means that exactlog is better: it is exactlog's figure divided
by the peer's for a rate, and the peer's divided by exactlog's for every other unit. The range is that of the single
rounds' ratios, or of the figure if there is no peer. A row has only a range if its ratio did not repeat
in a second measurement. Both sides of a row come from the same run, in which they
alternate. Do not compare the figures of unrelated rows or of different runs, because the machine's speed changes.
[The method](README.md) describes the work, and [Internals](../docs/contributors/internals.md)
explains the weak ratios."""


class Caption(NamedTuple):
    """A row's work and peer in plain words. With `p99_work`, the README also shows the P99 of the same rounds."""

    work: str
    peer_name: str
    p99_work: str = ""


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


def line(row: Row, result: Result) -> Line:
    summary = summarize(row, result)
    if summary is None:
        return Line(row.name, row.work, row.peer_name, row.unit, "failed", "", "", "", "", "")
    return _line(row, summary)


def _line(row: Row, summary: Summary) -> Line:
    return Line(
        row.name,
        row.work,
        row.peer_name,
        row.unit,
        ours=number(summary.ours),
        peer="" if summary.peer is None else number(summary.peer),
        ratio="" if summary.ratio is None else f"{number(summary.ratio)}x",
        spread=" to ".join(map(number, summary.spread)) if summary.rounds > 1 else "",
        p99=" and ".join(map(number, summary.p99_ms)),
        rounds=str(summary.rounds),
    )


def text_table(rows: Sequence[Row], results: Results) -> str:
    """Format the rows that have a result for a terminal, and list the failures."""
    known = [(row, results.rows[row.name]) for row in rows if row.name in results.rows]
    table = [(cells.name, *cells[3:]) for cells in [HEADING, *(line(row, result) for row, result in known)]]
    widths = [max(map(len, column)) for column in zip(*table, strict=True)]
    lines = [
        "  ".join([name.ljust(widths[0]), *map(str.rjust, cells, widths[1:], strict=True)]).rstrip()
        for name, *cells in table
    ]
    failures = [f"{row.name} failed: {result.error}" for row, result in known if result.error]
    return "\n".join([*lines, *_remarks(result for _, result in known), *failures])


def publish(
    project: Path,
    sections: Sequence[Section],
    headlines: Mapping[str, Caption],
    results: Results,
    *,
    targets: Mapping[str, str] | None = None,
    bars: Mapping[str, Caption] | None = None,
) -> None:
    """Write the default rows' results into a checkout, beside the published figures of the rows that did not run.

    Raises:
        ValueError: a page lacks its markers, the headlines would come from several runs, or the same work would have
            two figures. Nothing is written.
    """
    rows = [row for section in sections for row in section.rows if row.is_default]
    entries = updated(project, rows, results)
    _require_one_figure_for_each_side(rows, entries)
    lines = {row.name: _line(row, entries[row.name].summary) for row in rows if row.name in entries}
    origins = sorted(dict.fromkeys(entry.origin for entry in entries.values()), key=lambda origin: origin.date)
    runs = {name: str(origins.index(entry.origin) + 1) for name, entry in entries.items()}
    warning = [SMOKE_RUN] if any(origin.is_quick for origin in origins) else []

    shown = [name for name in headlines if name in entries]
    if len({runs[name] for name in shown}) > 1:
        raise ValueError(f"the README's rows must come from one run. Measure them with `--only {' '.join(headlines)}`")
    table: list[Sequence[str]] = [("Work", "Compared with", "exactlog", "The other", "Ratio")]
    for name in shown:
        table.append(_headline(headlines[name], lines[name]))
        if headlines[name].p99_work:
            table.append(_p99_headline(headlines[name], entries[name].summary))
    blocks = [*warning, _markdown(table, text_columns=2), *_remarks(entries[name] for name in shown)]
    pages = {project / "README.md": _with_headlines(project / "README.md", blocks)}
    if targets:
        measured = [(target, lines[name]) for name, target in targets.items() if name in lines]
        table = [("Target", "Work", "Measured")]
        table += [(target, cells.work, f"{cells.ours} {cells.unit}") for target, cells in measured]
        blocks = [*warning, _markdown(table, text_columns=2)]
        pages[project / TARGETS_PAGE] = _with_headlines(project / TARGETS_PAGE, blocks)
    store(project, entries.values())
    for page, text in pages.items():
        page.write_text(text, encoding="utf-8")

    blocks = ["# Benchmark results", *warning, WRITTEN_BY, _circumstances(origins, rows, entries, results), LEGEND]
    for title, joined in groupby(sections, lambda section: section.title):
        shown = [row.name for section in joined for row in section.rows if row.name in entries]
        if shown:
            table = [(*HEADING, "Run"), *((f"`{name}`", *lines[name][1:], runs[name]) for name in shown)]
            blocks += [f"## {title}", _markdown(table, text_columns=4), *_remarks(entries[name] for name in shown)]
    (project / PAGE).write_text("\n\n".join(blocks) + "\n", encoding="utf-8")

    rates = [(caption, entries[name].summary) for name, caption in (bars or {}).items() if name in entries]
    drawn = [Bar(*caption[:2], each.ratio, *each.spread) for caption, each in rates if each.ratio is not None]
    (project / CHART).write_text(bar_chart(drawn, warning=" ".join(warning).strip("*")), encoding="utf-8")


def _require_one_figure_for_each_side(rows: Sequence[Row], entries: Mapping[str, Entry]) -> None:
    """Reject rows that share a measurement of exactlog, unless they were measured together."""
    sharing = defaultdict[tuple[Side, str], list[str]](list)
    for row in rows:
        if row.name in entries:
            sharing[row.ours, row.figures[0]].append(row.name)
    for names in sharing.values():
        if len({entries[name].summary.ours for name in names}) > 1:
            raise ValueError(f"the same work would have two figures. Measure it with `--only {' '.join(names)}`")


def _headline(caption: Caption, cells: Line) -> tuple[str, ...]:
    unit = "a second" if cells.unit.endswith("/s") else cells.unit
    peer = f"{cells.peer} {unit}" if cells.peer else ""
    return (*caption[:2], f"{cells.ours} {unit}", peer, cells.ratio or (peer and cells.spread))


def _p99_headline(caption: Caption, summary: Summary) -> tuple[str, ...]:
    ours, *peers = summary.p99_ms  # a row that stalled has no figures of its peer
    peer = f"{number(peers[0])} ms" if peers else ""
    ratio = "" if summary.ratio is None else f"{number(peers[0] / ours)}x"
    return caption.p99_work, caption.peer_name, f"{number(ours)} ms", peer, ratio


def _with_headlines(page: Path, blocks: Sequence[str]) -> str:
    """Return the text of a page with these blocks between its markers."""
    before, begin, rest = page.read_text(encoding="utf-8").partition(BEGIN)
    _, end, after = rest.partition(END)
    if not begin or not end:
        raise ValueError(f"{page.name} has no {BEGIN} ... {END}")
    return "\n\n".join([before + begin, *blocks, end + after])


def _circumstances(
    origins: Sequence[Origin], rows: Sequence[Row], entries: Mapping[str, Entry], results: Results
) -> str:
    facts = {
        f"Run {index}": f"on {origin.date}, {origin.source}. {origin.machine}. "
        f"A rate is timed for {origin.round_s:g} s, transactions for {origin.round_s * TRANSACTION_ROUND_FACTOR:g} s, "
        f"and Kafka's first warm-up takes {origin.warm_up_s:g} s"
        for index, origin in enumerate(origins, 1)
    }
    missing = [row.name for row in rows if row.name not in entries]
    facts["Failed"] = ", ".join(f"`{name}`" for name in missing if name in results.rows)
    facts["Not run"] = ", ".join(f"`{name}`" for name in missing if name not in results.rows)
    return "\n".join(f"- **{name}:** {fact}." for name, fact in facts.items() if fact)


def _remarks(measured: Iterable[Result | Entry]) -> list[str]:
    return list(dict.fromkeys(remark for each in measured for remark in each.remarks))


def _markdown(table: Sequence[Sequence[str]], *, text_columns: int) -> str:
    rule = ["---" if column < text_columns else "--:" for column in range(len(table[0]))]
    return "\n".join(f"| {' | '.join(cells)} |" for cells in [table[0], rule, *table[1:]])
