"""Collects measurements and formats them as tables."""

import os
import platform
import re
import statistics
import subprocess
from collections import defaultdict
from collections.abc import Iterator, Sequence
from datetime import UTC, datetime
from enum import StrEnum
from importlib.metadata import version
from pathlib import Path
from typing import Any

from bench.systems import KAFKA, SystemKind
from exactlog import __version__

END = "<!-- end of measurements -->"


class Table(StrEnum):
    """The tables of the results pages, each identified by the command that writes it."""

    COMPARISON = "make bench ARGS=--markdown"
    SPEEDUP = "python -m bench.speedup BASELINE --markdown"
    LOG = "make bench-broker ARGS=--markdown"
    REQUESTS = "make bench-broker ARGS='--only requests --markdown'"
    TRANSACTIONS = "make bench-transactions ARGS=--markdown"
    PIPELINE = "make bench-pipeline ARGS=--markdown"
    PIPELINE_EXPORT = "make bench-pipeline ARGS='--export --markdown'"
    PIPELINE_REGISTRY = "make bench-pipeline ARGS='--registry --markdown'"
    PIPELINE_TYPED = "make bench-pipeline ARGS='--typed --markdown'"
    WAL = "make bench-wal ARGS=--markdown"
    JOURNAL = "make bench-journal ARGS=--markdown"
    JOURNAL_SPARK = "make bench-journal-spark ARGS=--markdown"

    @property
    def begin(self) -> str:
        """The comment that marks the start of the table."""
        return f"<!-- measurements: `{self}` writes them -->"


class Measurements:
    """All measurements, by row label and system."""

    def __init__(self) -> None:
        self._numbers: defaultdict[str, defaultdict[SystemKind, list[float]]] = defaultdict(lambda: defaultdict(list))

    def add(self, what: str, kind: SystemKind, number: float) -> None:
        self._numbers[what][kind].append(number)

    def median(self, what: str, kind: SystemKind) -> float | None:
        """Return the median, or None if nothing was measured."""
        numbers = self._numbers[what].get(kind)
        return statistics.median(numbers) if numbers else None

    def __iter__(self) -> Iterator[str]:
        """Iterate over the row labels in the order of their first measurement."""
        return iter(self._numbers)

    def as_json(self) -> dict[str, Any]:
        """Return every measurement in JSON-ready form."""
        return {
            what: {kind.name: list(numbers) for kind, numbers in rows.items()} for what, rows in self._numbers.items()
        }


def rows(measurements: Measurements, kinds: Sequence[SystemKind]) -> Iterator[list[str]]:
    """Yield a heading and one row per label. Each exactlog result shows its ratio to Apache Kafka."""
    shown = sorted(kinds, key=lambda kind: (kind is not KAFKA, kind.name))
    yield ["", *(kind.name for kind in shown)]
    for what in measurements:
        peer = measurements.median(what, KAFKA)
        yield [what, *(cell(measurements.median(what, kind), peer if kind is not KAFKA else None) for kind in shown)]


def cell(number: float | None, peer: float | None) -> str:
    """Format a number with its ratio to the peer's number."""
    if number is None:
        return ""
    shown = f"{number:,.0f}" if number >= 100 else f"{number:.1f}"
    return f"{shown} ({number / peer:.2f}x)" if peer else shown


def text_table(measurements: Measurements, kinds: Sequence[SystemKind]) -> str:
    """Format the table for a terminal."""
    return aligned(list(rows(measurements, kinds)))


def aligned(table: Sequence[Sequence[str]]) -> str:
    """Format rows of cells as text, with the first column aligned left and the others right."""
    widths = [max(len(row[column]) for row in table) for column in range(len(table[0]))]
    lines = ("  ".join([row[0].ljust(widths[0]), *_right(row[1:], widths[1:])]).rstrip() for row in table)
    return "\n".join(lines)


def _right(cells: Sequence[str], widths: Sequence[int]) -> list[str]:
    return [cell.rjust(width) for cell, width in zip(cells, widths, strict=True)]


def markdown_table(measurements: Measurements, kinds: Sequence[SystemKind]) -> str:
    """Format the table as Markdown."""
    heading, *table = rows(measurements, kinds)
    rule = ["---", *("---:" for _ in heading[1:])]
    return "\n".join(f"| {' | '.join(row)} |" for row in [heading, rule, *table])


def update_page(
    page: Path,
    measurements: Measurements,
    kinds: Sequence[SystemKind],
    *,
    table: Table,
    machine: dict[str, str],
    repetitions: int,
) -> None:
    """Write the measurements to their table on a page. Raises the same error as `put_table`."""
    put_table(page, markdown_table(measurements, kinds), table=table, machine=machine, repetitions=repetitions)


def put_table(page: Path, shown: str, *, table: Table, machine: dict[str, str], repetitions: int) -> None:
    """Replace the text between a table's markers with a Markdown table and a line about how it was measured.

    Raises:
        ValueError: the page lacks the markers.
    """
    before, begin, rest = page.read_text(encoding="utf-8").partition(table.begin)
    _, end, after = rest.partition(END)
    if not begin or not end:
        raise ValueError(f"{page.name} has no {table.begin} ... {END}")
    facts = "; ".join(f"{name} {fact}" for name, fact in machine.items())
    about = f"Measured on {datetime.now(UTC):%Y-%m-%d}, medians of {repetitions}. {facts}."
    page.write_text(f"{before}{begin}\n\n{about}\n\n{shown}\n\n{end}{after}", encoding="utf-8")


def describe_machine(python: Path | None = None) -> dict[str, str]:
    """Return the hardware, software versions and load average, for comparing results.

    Args:
        python: the interpreter that ran exactlog, if it was not this one.
    """
    memory = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / 1e9
    return {
        "processor": f"{_cpu_model()}, {os.cpu_count()} cores",
        "memory": f"{memory:.0f} GB",
        "system": f"{platform.system()} {platform.release()}",
        "Python": platform.python_version() if python is None else _python_version(python),
        "Java": _first_match(["java", "-version"], r'version "([^"]+)"'),
        "exactlog": __version__,
        "uvloop": version("uvloop"),
        "librdkafka": _librdkafka(),
        "load average": f"{os.getloadavg()[0]:.1f}",
    }


def _python_version(python: Path) -> str:
    """Return the full version string, including the compiler."""
    command = [str(python), "-c", "import sys; print(sys.version)"]
    return subprocess.run(command, capture_output=True, check=True, text=True).stdout.strip()


def _cpu_model() -> str:
    match = re.search(r"^model name\s*: (.+)$", Path("/proc/cpuinfo").read_text(), re.MULTILINE)
    return match[1] if match else platform.machine()


def _librdkafka() -> str:
    from confluent_kafka import libversion  # noqa: PLC0415  needed only here

    return str(libversion()[0])


def _first_match(command: Sequence[str], pattern: str) -> str:
    try:
        result = subprocess.run(command, capture_output=True, check=False, text=True)
    except FileNotFoundError:
        return "none"
    match = re.search(pattern, result.stdout + result.stderr)
    return match[1] if match else "unknown"
