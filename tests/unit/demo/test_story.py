"""The demo's progress and step output."""

import io

import pytest

from demo.story import Story


class Terminal(io.StringIO):
    def isatty(self) -> bool:
        return True


def test_progress_without_a_terminal_prints_lines() -> None:
    out = io.StringIO()

    Story(out).progress("read", total=4).done(4)

    assert out.getvalue() == "   read 4 of 4 (100%)\n"


def test_progress_on_a_terminal_draws_a_bar() -> None:
    out = Terminal()
    progress = Story(out).progress("read", total=4)

    progress.done(2)

    assert out.getvalue().startswith("\r   [" + "#" * 15 + " " * 15 + "] read 2 of 4 (50%)")


def test_progress_output_is_rate_limited() -> None:
    out = io.StringIO()
    progress = Story(out).progress("read", total=1000)

    for count in range(1000):
        progress.reached(count)

    assert len(out.getvalue().splitlines()) < 1000


def test_unchanged_progress_is_printed_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("demo.story.SECONDS_BETWEEN_LINES", 0)
    out = io.StringIO()
    progress = Story(out).progress("read", total=4)

    for count in (1, 1, 1, 4):
        progress.reached(count)
    progress.done(4)

    assert out.getvalue() == "   read 1 of 4 (25%)\n   read 4 of 4 (100%)\n"


def test_message_on_a_terminal_replaces_the_running_bar(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("demo.story.SECONDS_BETWEEN_FRAMES", 0)
    out = Terminal()
    story = Story(out)

    story.progress("read", total=4).reached(1)
    story.detail("killed")

    assert out.getvalue().rpartition("\r")[2] == "\x1b[K   killed\n"


def test_steps_are_numbered() -> None:
    out = io.StringIO()
    story = Story(out)

    story.step("first")
    story.detail("detail")
    story.step("second")

    assert out.getvalue() == "\n1. first\n   detail\n\n2. second\n"
