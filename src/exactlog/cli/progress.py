"""A progress bar on standard error, for work that takes long enough to need one."""

import os
import shutil
import stat
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from typing import Final, Self

from exactlog.cli.formats.output import is_terminal
from exactlog.cli.settings import Settings
from exactlog.core.model.time_units import format_duration

DELAY_S: Final = 1.0  # shorter work shows no bar
REDRAW_S: Final = 0.1
_BAR_WIDTH: Final = 24


class Progress:
    """Draws one line while standard error is a terminal, and erases it when the context ends.

    Attributes:
        total: the amount of work, or None if it is unknown. Without it the line has only the count and the rate.
    """

    def __init__(self, unit: str, *, total: int | None = None, is_shown: bool = False) -> None:
        self.total = total
        self._unit = unit
        self._is_shown = is_shown
        self._started_at = time.monotonic()
        self._draw_at = self._started_at + DELAY_S
        self._width = 0

    @classmethod
    def of(cls, settings: Settings, unit: str, *, total: int | None = None, is_wanted: bool = True) -> Self:
        """Return a bar that is hidden by `--quiet`, and by `--verbose`, whose log lines would break it."""
        is_shown = is_wanted and not settings.quiet and not settings.verbose and is_terminal(sys.stderr)
        return cls(unit, total=total, is_shown=is_shown)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.clear()

    def update(self, count: int, *, done: int | None = None) -> None:
        """Show that `count` units are finished. `done` is the finished part of `total`, if that has another unit."""
        if not self._is_shown or (now := time.monotonic()) < self._draw_at:
            return
        self._draw_at = now + REDRAW_S
        elapsed_s = max(now - self._started_at, 0.001)
        line = f"{count:,} {self._unit}, {count / elapsed_s:,.0f}/s"
        if self.total and (part := min(1.0, (count if done is None else done) / self.total)):
            left = format_duration(1000 * max(1, round(elapsed_s * (1 - part) / part)))
            line = f"[{'#' * int(part * _BAR_WIDTH):.<{_BAR_WIDTH}}] {part:4.0%}  {line}, {left} left"
        line = line[: shutil.get_terminal_size().columns - 1]
        self._draw(f"\r{line:<{self._width}}")
        self._width = len(line)

    def clear(self) -> None:
        """Erase the line, so that other output can follow. The next update draws it again."""
        if self._width:
            self._draw(f"\r{'':<{self._width}}\r")
            self._width, self._draw_at = 0, 0.0

    def _draw(self, text: str) -> None:
        sys.stderr.write(text)
        sys.stderr.flush()


@contextmanager
def step_progress(settings: Settings) -> Iterator[Callable[[str, int, int], None]]:
    """Provide a function of a unit, the finished amount and the total. Each new unit replaces the bar."""
    bars: dict[str, Progress] = {}
    with ExitStack() as shown:

        def show(unit: str, done: int, total: int) -> None:
            if unit not in bars:
                shown.close()
                bars[unit] = shown.enter_context(Progress.of(settings, unit))
            bars[unit].total = total
            bars[unit].update(done)

        yield show


def is_output_stored() -> bool:
    """Return whether standard output is a file or the null device. A pipe's reader may print to the terminal."""
    try:
        mode = os.fstat(sys.stdout.fileno()).st_mode
    except OSError, ValueError:  # an in-memory stream
        return False
    return stat.S_ISREG(mode) or (stat.S_ISCHR(mode) and not is_terminal(sys.stdout))
