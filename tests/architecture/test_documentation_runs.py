"""Run the examples in the documentation and compare their output with the page."""

import os
import re
import signal
import subprocess
import sys
import threading
from pathlib import Path

import pytest

from demo.ports import reserve_ports
from tests.architecture.snippets import (
    Block,
    Command,
    blocks,
    commands,
    missing_outputs,
    output_matches,
    page_commands,
    printed,
    shell_script,
)
from tests.architecture.tree import markdown_pages, shown

PAGE_SECONDS = 500
FIRST_PAGES = {"README.md", "docs/getting-started.md", "docs/transactions.md", "docs/transaction-loops.md"}
"""The pages whose examples also run in the quick tier."""
PAGES = [
    pytest.param(page, marks=() if shown(page) in FIRST_PAGES else pytest.mark.slow)
    for page in markdown_pages()
    if page_commands(page)
]


def run_script(script: str, folder: Path, timeout_s: float = PAGE_SECONDS) -> str:
    """Run a script on a terminal and return its output, even if it fails. A timeout kills its process group."""
    file = folder / ".page.sh"
    file.write_text(script)
    environment = {
        "PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}",
        "HOME": str(folder),
        "LC_ALL": "C.UTF-8",
        "TERM": "dumb",
        "COLUMNS": "120",
    }
    ours, theirs = os.openpty()
    shell = subprocess.Popen(
        ["bash", file],
        cwd=folder,
        env=environment,
        stdin=subprocess.DEVNULL,
        stdout=theirs,
        start_new_session=True,
    )
    os.close(theirs)
    watchdog = threading.Timer(timeout_s, os.killpg, (shell.pid, signal.SIGKILL))
    watchdog.start()
    try:
        output = read_to_end(ours).decode().replace("\r\n", "\n")
        return re.sub(r"\r.*\r", "", output)  # a slow command draws a progress line, and erases it
    finally:
        shell.wait()
        watchdog.cancel()
        os.close(ours)


def read_to_end(terminal: int) -> bytes:
    output = bytearray()
    try:
        while chunk := os.read(terminal, 65_536):
            output += chunk
    except OSError:
        pass  # Linux reports EIO when the last writer closes the terminal
    return bytes(output)


def check_page(page: Path, folder: Path, timeout_s: float = PAGE_SECONDS) -> None:
    """Run the examples of a page in a folder, and compare their output with the page."""
    port, http_port = reserve_ports(2)
    to_run = page_commands(page)

    output = run_script(shell_script(to_run, port=port, http_port=http_port), folder, timeout_s)

    sections = printed(output, port=port, http_port=http_port)
    assert "end" in sections, f"{page.name}: a command failed:\n{output}"
    for number, command in enumerate(to_run):
        if command.expected is not None:
            actual = sections[str(number)]
            message = f"{page.name}:{command.line}: $ {command.script}printed\n{actual}\nnot\n{command.expected}"
            assert output_matches(command.expected, actual), message


@pytest.mark.parametrize("page", PAGES, ids=shown)
def test_page_examples_run_and_print_the_documented_output(page: Path, tmp_path: Path) -> None:
    check_page(page, tmp_path)


def test_transcript_is_split_into_commands_and_output() -> None:
    block = Block(1, "console", "$ echo a \\\n   b\na b\n$ true\n", "")

    assert list(commands(block)) == [Command(1, "echo a \\\n   b\n", "a b\n"), Command(1, "true\n", "")]


def test_page_comment_skips_each_program_without_a_comment_of_its_own() -> None:
    page = "<!-- page not run: Spark -->\n```sh\nls\n```\n```text\na\n```\n<!-- not run: pip -->\n```sh\nls\n```\n"

    assert [block.reason_not_to_run for block in blocks(page)] == ["Spark", "", "pip"]


def test_a_transcript_without_any_output_is_not_compared() -> None:
    block = Block(1, "console", "$ echo a\n$ echo b\n", "")

    assert [command.expected for command in commands(block)] == [None, None]


def test_output_that_differs_from_the_page_is_noticed(tmp_path: Path) -> None:
    block = Block(1, "console", "$ echo port 9092\nport 9092\n$ echo other\nsomething\n", "")
    to_run = list(commands(block))

    sections = printed(run_script(shell_script(to_run, port=9), tmp_path), port=9)

    assert [output_matches(command.expected or "", sections[str(n)]) for n, command in enumerate(to_run)] == [
        True,
        False,
    ]


def test_erased_progress_line_is_not_output(tmp_path: Path) -> None:
    assert run_script(r"printf 'a\n\r1/s\r   \rb\n'", tmp_path) == "a\nb\n"


def test_failing_command_stops_the_script(tmp_path: Path) -> None:
    to_run = list(commands(Block(1, "sh", "false\n", "")))

    assert "end" not in printed(run_script(shell_script(to_run, port=9), tmp_path), port=9)


def run_text(text: str, folder: Path) -> tuple[list[str | None], dict[str, str]]:
    """Run a page, and return the output that it shows and the output that it prints."""
    (folder / "page.md").write_text(text)
    to_run = page_commands(folder / "page.md")
    sections = printed(run_script(shell_script(to_run, port=9), folder), port=9)
    return [command.expected for command in to_run], {name: output.strip() for name, output in sections.items()}


def test_only_a_text_block_directly_after_a_program_is_its_output(tmp_path: Path) -> None:
    page = "```python\nprint(1)\n```\n\n```text\n2\n```\n```python\nprint(3)\n```\nA layout:\n```text\n4\n```\n"

    assert run_text(page, tmp_path) == (["2\n", None], {"0": "1", "1": "3", "end": ""})


def test_continued_program_keeps_its_names_and_waits_for_the_blocks_between(tmp_path: Path) -> None:
    page = (
        "```python\na = 1\nprint(a)\n```\n"
        "<!-- file: other.py -->\n```python\nb = 2\n```\n"
        "<!-- continues -->\n```python\nfrom other import b\nprint(b)\n```\n```text\n2\n```\n"
        "<!-- continues -->\n```python\nprint(a + b)\n```\n```text\n3\n```\n"
    )

    assert run_text(page, tmp_path) == ([None, None, "2\n", "3\n"], {"0": "1", "1": "", "2": "2", "3": "3", "end": ""})


@pytest.mark.parametrize("failing", range(3))
def test_failure_in_any_block_of_a_continued_program_stops_the_script(failing: int, tmp_path: Path) -> None:
    page = "<!-- continues -->\n".join(f"```python\nassert {number} != {failing}\n```\n" for number in range(3))

    _, sections = run_text(page, tmp_path)

    assert list(sections)[-1] == str(failing)


def test_joined_output_must_have_each_shown_output_as_whole_lines_in_order() -> None:
    page = list(blocks("```python\n```\n```text\n1\n```\n```sh\n```\n```text\n2 …\n```\n"))

    assert missing_outputs(page, "start\n1\nnoise\n2 rows\n") == []
    assert missing_outputs(page, "2 rows\n1\n") == ["2 …\n"]
    assert missing_outputs(page, "11\n2 rows\n") == ["1\n"]


def test_ellipsis_matches_any_text() -> None:
    assert output_matches("took … s\nlast", "took 0.25 s\nlast\n")
    assert not output_matches("took … s", "took long")


def test_timestamp_matches_any_other_timestamp() -> None:
    assert output_matches(
        "at 2026-11-28T02:48:40.756Z, in ms 1795834120756", "at 2031-01-01T00:00:00.000Z, in ms 1924992000000"
    )
