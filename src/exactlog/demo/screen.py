"""The demo's output. On a terminal, events scroll above a table that is redrawn. Elsewhere, it is plain lines."""

import os
import time
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Final

from click import style, unstyle

from exactlog.demo.counts import Counts, Invoice, dollars

_NAMES: Final = {"loop": "Ordinary loop", "processor": "Processor"}
_ORDERS_PER_CELL: Final = 10
_ONCE: Final = style("■", fg="green")
_TWICE: Final = style("X", fg="red", bold=True)
_WAITING: Final = style("□", fg="yellow")
_UNSENT: Final = style("·", dim=True)


def bold(text: str) -> str:
    return style(text, bold=True)


class Screen:
    """Formats the demo for 80 columns, and passes the text to `write`."""

    def __init__(self, write: Callable[[str], None], *, orders: int, is_live: bool) -> None:
        self._write = write
        self._orders = orders
        self._is_live = is_live and os.environ.get("TERM") != "dumb"
        self._has_color = self._is_live and not os.environ.get("NO_COLOR")
        self._began = time.monotonic()
        self._table: list[str] = []
        self._drawn_lines = 0

    def introduce(self) -> None:
        self.say(
            bold(f"Two workers bill the same {self._orders} orders, and both keep getting killed."),
            "",
            f"  {bold('Ordinary loop')}  writes its invoices, and then commits how far it has read.",
            f"  {bold('Processor')}      does both in one transaction, with exactlog.eos.Processor.",
            "",
            "Each kill is timed for the worst moment: the invoices are written, but the",
            "commit is not. The process then restarts. All counts are read from the topics.",
            "",
        )

    def event(self, text: str, *, is_kill: bool = False) -> None:
        seconds = style(f"{time.monotonic() - self._began:4.0f} s", dim=True)
        self.say(f"{seconds}  {style('kill -9 ', fg='yellow', bold=True) if is_kill else ''}{text}")

    def update(self, expected: Sequence[Invoice], counts: Mapping[str, Counts]) -> None:
        """Redraw the live table."""
        if self._is_live:
            self._table = [*self._strips(expected, counts), *_figures(counts)]
            self.say()

    def conclude(self, expected: Sequence[Invoice], counts: Mapping[str, Counts]) -> None:
        """Print the final table, and what it means."""
        table = self._table or list(_figures(counts))
        self._table = []
        self.say(*table, "", f"The {len(expected)} orders were worth ${dollars(expected):,}.")
        self.say(_verdict("The ordinary loop", counts["loop"], expected))
        self.say(_verdict("The Processor", counts["processor"], expected))
        aborted = len(counts["processor"].aborted_offsets)
        self.say(f"Its {aborted} interrupted invoices were aborted, so read_committed consumers skip them.")

    def offer(self, purpose: str, command: str) -> None:
        self.say(purpose, f"  {style(command, fg='cyan')}")

    def say(self, *lines: str) -> None:
        """Print lines that stay, above the live table."""
        text = self._joined(lines)
        if self._drawn_lines:
            text = f"\x1b[{self._drawn_lines}F\x1b[J{text}"  # move up to the old table, and erase it
        if self._table:
            text += f"\x1b[?7l{self._joined(self._table)}\x1b[?7h"  # never wrap it, so that its height is known
        self._drawn_lines = len(self._table)
        self._write(text)

    def _joined(self, lines: Sequence[str]) -> str:
        text = "".join(f"{line}\n" for line in lines)
        return text if self._has_color else unstyle(text)

    def _strips(self, expected: Sequence[Invoice], counts: Mapping[str, Counts]) -> Iterator[str]:
        yield ""
        for group, name in _NAMES.items():
            billed = Counter(counts[group].invoices)
            times = [billed[invoice] for invoice in expected]
            cells = (_cell(times[at : at + _ORDERS_PER_CELL]) for at in range(0, self._orders, _ORDERS_PER_CELL))
            yield f"  {name:<15}{''.join(cells)}"
        yield f"{'':17}{_ONCE} {_ORDERS_PER_CELL} orders billed once   {_TWICE} billed twice   {_WAITING} still missing"


def _cell(times_billed: Sequence[int]) -> str:
    if not times_billed:
        return _UNSENT
    if max(times_billed) > 1:
        return _TWICE
    return _ONCE if all(times_billed) else _WAITING


def _figures(counts: Mapping[str, Counts]) -> Iterator[str]:
    yield ""
    yield bold(f"{'Invoices':>25}{'Duplicates':>13}{'Missing':>13}{'Aborted':>13}{'Billed':>13}")
    for group, name in _NAMES.items():
        invoices, errors, aborted, _ = counts[group]
        duplicates = style(f"{errors.duplicates:13}", fg="red" if errors.duplicates else "green", bold=True)
        billed = f"${dollars(invoices):,}"
        yield f"  {name:<15}{len(invoices):8}{duplicates}{errors.missing:13}{len(aborted):13}{billed:>13}"


def _verdict(worker: str, counts: Counts, expected: Sequence[Invoice]) -> str:
    duplicates, missing, unexpected = counts.errors
    if missing or unexpected:
        return style(f"{worker} missed {missing} orders, and wrote {duplicates + unexpected} wrong invoices.", fg="red")
    if duplicates:
        excess = dollars(counts.invoices) - dollars(expected)
        return style(f"{worker} wrote {duplicates} duplicates, and overcharged by ${excess:,}.", fg="red", bold=True)
    return style(f"{worker} billed every order exactly once.", fg="green", bold=True)
