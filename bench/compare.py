"""Compare every part of exactlog with the system that users would pick instead, and print the ratios and their aims.

The two sides of a row run in turn, and the table shows their medians. A row that fails is reported and skipped, and
the exit code is then 1. A missed aim does not change the exit code.
"""

import argparse
import os
import statistics
import sys
import traceback
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from bench import broker_rows, journal_rows, library_rows
from bench.chart import Bar, bar_chart
from bench.report import END, Table, aligned, describe_machine, put_table
from bench.rows import Durations, Goal, Row
from tests.peers import PROJECT

ROWS: tuple[Row, ...] = (
    *broker_rows.RATE_ROWS,
    *library_rows.ROWS,
    *journal_rows.ROWS,
    *broker_rows.FOOTPRINT_ROWS,
)

PAGE = PROJECT / "docs" / "performance.md"
CHART = Path("images", "performance.svg")
"""The chart's path, relative to the page."""
HEADING = ("Work", "Peer", "Unit", "exactlog", "Peer's figure", "Ratio", "Aim", "Met")
FULL = Durations(run_s=4, warm_up_s=40)
QUICK = Durations(run_s=1, warm_up_s=1)


@dataclass(frozen=True)
class Result:
    """The medians of one row."""

    row: Row
    ours: float
    peer: float

    def cells(self) -> list[str]:
        """Return the row's cells in the order of `HEADING`."""
        row, ratio = self.row, self.ours / self.peer
        aim, is_met = {
            Goal.RATIO_AT_LEAST: (f"{row.aim:g}x", ratio >= row.aim),
            Goal.RATIO_AT_MOST: (f"at most {row.aim:g}x", ratio <= row.aim),
            Goal.OURS_AT_MOST: (f"at most {row.aim:g} {row.unit}", self.ours <= row.aim),
        }[row.goal]
        figures = f"{self.ours:,.0f}", f"{self.peer:,.0f}", f"{ratio:.2f}x"
        return [row.work, row.peer, row.unit, *figures, aim, "yes" if is_met else "no"]


def measure(row: Row, durations: Durations, *, runs: int) -> Result:
    """Run both sides of a row in turn, `runs` times each."""
    ours: list[float] = []
    peer: list[float] = []
    with row.prepare(durations) as sides:
        for _ in range(runs):
            for side, figures in ((sides.ours, ours), (sides.peer, peer)):
                os.sync()  # one side's dirty pages must not slow the other
                figures.append(side())
            print(f"{row.name}: {ours[-1]:,.0f} against {peer[-1]:,.0f} {row.unit}", file=sys.stderr)
    if min(peer) <= 0:
        raise ValueError(f"the peer of {row.name} completed no work")
    return Result(row, statistics.median(ours), statistics.median(peer))


def measure_all(rows: Sequence[Row], durations: Durations, *, runs: int) -> list[Result]:
    """Return the results of the rows that succeed. After Ctrl-C, return the results so far."""
    results = []
    for row in rows:
        try:
            results.append(measure(row, durations, runs=runs))
        except KeyboardInterrupt:
            break
        except Exception:  # noqa: BLE001  it is printed, and the other rows are still worth their minutes
            print(f"{row.name} failed:\n{traceback.format_exc()}", file=sys.stderr)
    return results


def markdown_table(lines: Sequence[Sequence[str]]) -> str:
    """Format the cells of results below `HEADING`."""
    rule = ("---", "---", "---", "--:", "--:", "--:", "--:", "---")
    return "\n".join(f"| {' | '.join(cells)} |" for cells in [HEADING, rule, *lines])


def write_page(page: Path, rows: Sequence[Row], results: Sequence[Result], *, runs: int) -> None:
    """Update the page's table and chart. A row without a new result keeps its line."""
    old_table = page.read_text(encoding="utf-8").partition(Table.COMPARISON.begin)[2].partition(END)[0]
    lines = [line.strip("| ").split(" | ") for line in old_table.splitlines() if line.startswith("|")]
    by_work = {cells[0]: cells for cells in [*lines, *(result.cells() for result in results)]}
    shown = [(row, by_work[row.work]) for row in rows if row.work in by_work]
    bars = [
        Bar(row.work, row.peer, float(cells[HEADING.index("Ratio")].removesuffix("x")), row.aim)
        for row, cells in shown
        if row.goal is Goal.RATIO_AT_LEAST
    ]
    table = markdown_table([cells for _, cells in shown])
    image = f"![The ratios of the table as a bar chart]({CHART.as_posix()})"
    put_table(page, f"{table}\n\n{image}", table=Table.COMPARISON, machine=describe_machine(), repetitions=runs)
    (page.parent / CHART).write_text(bar_chart(bars), encoding="utf-8")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    names = ", ".join(row.name for row in ROWS)
    parser.add_argument(
        "--only", nargs="+", default=[""], metavar="TEXT", help=f"run only rows whose name contains a TEXT: {names}"
    )
    parser.add_argument("--quick", action="store_true", help="run once for a second after a brief warm-up")
    parser.add_argument("--repeat", type=int, metavar="N", help="runs of each side (default 3, or 1 with --quick)")
    parser.add_argument("--seconds", type=float, help=f"length of a run (default {FULL.run_s})")
    parser.add_argument("--warm-up", type=float, metavar="SECONDS", help=f"warm-up time (default {FULL.warm_up_s})")
    parser.add_argument("--markdown", action="store_true", help="write the table and chart into docs/performance.md")
    arguments = parser.parse_args()
    rows = [row for row in ROWS if any(text in row.name for text in arguments.only)]
    if not rows:
        parser.error(f"--only matches none of {names}. Other produce and consume cases are in `make bench-broker`.")
    defaults = QUICK if arguments.quick else FULL
    warm_up_s = defaults.warm_up_s if arguments.warm_up is None else arguments.warm_up
    runs = arguments.repeat or (1 if arguments.quick else 3)

    results = measure_all(rows, Durations(arguments.seconds or defaults.run_s, warm_up_s), runs=runs)
    print(aligned([HEADING, *(result.cells() for result in results)]))
    if arguments.markdown and results:
        write_page(PAGE, ROWS, results, runs=runs)
    if missing := [row.name for row in rows if all(result.row is not row for result in results)]:
        print(f"bench: no result for {', '.join(missing)}", file=sys.stderr)
    return 1 if missing else 0


if __name__ == "__main__":
    sys.exit(main())
