"""The demos' output: numbered steps, progress bars or lines, a summary and the final result line."""

import json
import os
import shlex
import signal
import sys
import tempfile
import time
import traceback
from collections.abc import Callable
from types import FrameType
from typing import Any, NoReturn, TextIO

from demo.environment import isolate

BAR_CELLS = 30
SECONDS_BETWEEN_LINES = 1.0
SECONDS_BETWEEN_FRAMES = 0.1
EXIT_FAILED = 1
EXIT_INTERRUPTED = 130


class DemoFailedError(Exception):
    """The demo cannot continue, or one of its checks failed."""


class Story:
    """Prints a demo's steps to a stream."""

    def __init__(self, out: TextIO = sys.stdout) -> None:
        self._out = out
        self._began = time.monotonic()
        self._step = 0
        self._summary: list[tuple[str, str]] = []
        self._advice: list[str] = []
        self._transcript: list[str] = []
        self._step_name = "before the first step"
        self._step_command: str | None = None

    @property
    def seconds(self) -> float:
        """The time since the demo started."""
        return time.monotonic() - self._began

    def title(self, text: str) -> None:
        self._print(text)

    def step(self, text: str, *, command: str | None = None) -> None:
        """Begin the next numbered step. `command` runs it without the other steps, if that is possible."""
        self._step += 1
        self._step_name, self._step_command = f"{self._step}. {text}", command
        self._print(f"\n{self._step}. {text}")

    def detail(self, text: str) -> None:
        """Print a line within the current step."""
        self._print(f"   {text}")

    def summarize(self, subject: str, result: str) -> None:
        """Add a row to the summary that `end` prints."""
        self._summary.append((subject, result))

    def advise(self, *lines: str) -> None:
        """Add lines that `end` prints after the summary."""
        self._advice += lines

    def attach(self, name: str, text: str) -> None:
        """Add a section to the log that a failure leaves."""
        self._transcript.append(f"\n===== {name} =====\n{text}")

    def report_failure(self, error: BaseException, *, command: str) -> None:
        """Save the output and the processes' logs in one file, and print where and how to repeat the step."""
        self.attach("error", "".join(traceback.format_exception(error)))
        with tempfile.NamedTemporaryFile(prefix="exactlog-demo-", suffix=".log", delete=False) as log:
            log.write("\n".join(self._transcript).encode(errors="replace"))
        facts = {"Step": self._step_name, "Log": log.name, "Repeat": self._step_command or command}
        print(f"\nDEMO FAILED: {error}", file=sys.stderr)
        for label, fact in facts.items():
            print(f"   {label:<8}{fact}", file=sys.stderr)

    def end(self, line: str) -> None:
        """Print the summary and the final line."""
        if self._summary:
            self._print(f"\nSummary ({self.seconds:.0f} s)")
            width = max(len(subject) for subject, _ in self._summary)
            for subject, result in self._summary:
                self.detail(f"{subject:<{width}}  {result}")
        if self._advice:
            self._print("\n" + "\n".join(self._advice))
        self._print(f"\n{line}")

    def progress(self, doing: str, *, total: int) -> Progress:
        """Start a progress display that counts up to `total`."""
        return Progress(doing, total=total, out=self._out)

    def _print(self, text: str) -> None:
        self._transcript.append(text)
        over_a_bar = "\r\x1b[K" if self._out.isatty() else ""  # the bar is redrawn on the next line
        print(over_a_bar + text, file=self._out, flush=True)


def run_to_end(run: Callable[[Story], dict[str, Any]], *, target: str = "demo") -> int:
    """Run a demo, print its result, and return the exit code.

    Args:
        run: runs the demo and returns the entries of the `DEMO OK` line.
        target: the demo's name in the Makefile.
    """
    isolate(os.environ)
    story = Story()
    is_interrupted = False

    def interrupt(_number: int, _frame: FrameType | None) -> NoReturn:
        nonlocal is_interrupted
        is_interrupted = True
        raise KeyboardInterrupt

    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, interrupt)
    try:
        summary = run(story)
    except BaseException as ending:
        # Check the flag instead of the type: confluent-kafka 2.16 turns an interrupt in a constructor into a TypeError.
        if is_interrupted:
            print("\nDEMO INTERRUPTED", file=sys.stderr)
            return EXIT_INTERRUPTED
        arguments = f" ARGS={shlex.quote(shlex.join(sys.argv[1:]))}" if sys.argv[1:] else ""
        story.report_failure(ending, command=f"make {target}{arguments}")
        if isinstance(ending, DemoFailedError):
            return EXIT_FAILED
        raise
    story.end(f"DEMO OK {json.dumps({**summary, 'seconds': round(story.seconds, 1)})}")
    return 0


class Progress:
    """Shows progress as a bar on a terminal, and elsewhere as at most one line per second."""

    def __init__(self, doing: str, *, total: int, out: TextIO) -> None:
        self._doing = doing
        self._total = total
        self._out = out
        self._is_terminal = out.isatty()
        self._interval = SECONDS_BETWEEN_FRAMES if self._is_terminal else SECONDS_BETWEEN_LINES
        self._next_at = time.monotonic() + self._interval
        self._shown: int | None = None

    def reached(self, count: int) -> None:
        """Update the display, unless it was updated too recently."""
        if time.monotonic() >= self._next_at:
            self._next_at = time.monotonic() + self._interval
            self._show(count)

    def done(self, count: int) -> None:
        """Show the final count."""
        self._show(count)
        if self._is_terminal:
            print(file=self._out, flush=True)

    def _show(self, count: int) -> None:
        share = 100 * count // self._total / 100 if self._total else 1.0  # rounded down, so that 100% means finished
        text = f"{self._doing} {count:,} of {self._total:,} ({share:.0%})"
        if self._is_terminal:
            filled = round(share * BAR_CELLS)
            print(f"\r   [{'#' * filled:<{BAR_CELLS}}] {text}", end="\x1b[K", file=self._out, flush=True)
        elif count != self._shown:
            print(f"   {text}", file=self._out, flush=True)
        self._shown = count
