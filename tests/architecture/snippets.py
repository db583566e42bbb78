"""Turn the code blocks of a documentation page into one shell script.

A page's fenced blocks run from top to bottom in one shell, in an empty directory, with a terminal as their output:

- `sh`: shell commands.
- `console`: commands after `$ `, each followed by its expected output. `…` matches any text, and a timestamp matches
  any other timestamp. If a block shows no output at all, its output is not compared.
- `python`: a program.
- `text`, directly after a `python` or `sh` block: that block's expected output, including its standard error.

Blocks in other languages do not run. A comment before a block changes what happens to it:

- `<!-- not run: the reason -->` skips it.
- `<!-- file: NAME -->` saves it under that name, for a later block to import or run.
- `<!-- continues -->` runs a Python block in the process of the previous one, like the next cell of a notebook. The
  process waits while any shell blocks between the two run.

`<!-- page not run: the reason -->` skips every block of its page that has no comment of its own.

Port 9092 is replaced by a free port, which also becomes the default. After a command that ends with `&`, the script
waits until that port accepts connections. Port 8080 is replaced by another free port.
"""

import re
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

USUAL_PORT = "9092"
USUAL_HTTP_PORT = "8080"

fence = re.compile(
    r"(?:^<!-- (?:not run: (?P<reason>[^>]+)|file: (?P<file>\S+)|(?P<continues>continues)) -->\n+)?"
    r"^```(?P<language>\w*)\n(?P<text>.*?)^```$",
    re.MULTILINE | re.DOTALL,
)
page_not_run = re.compile(r"^<!-- page not run: (?P<reason>[^>]+) -->$", re.MULTILINE)
output_fence = re.compile(r"\n+```text\n(?P<text>.*?)^```$", re.MULTILINE | re.DOTALL)


class Block(NamedTuple):
    """One fenced block of a page."""

    line: int
    language: str
    text: str
    reason_not_to_run: str
    output: str | None = None
    file_name: str = ""
    continues: bool = False


class Command(NamedTuple):
    """A script and its expected output, which is None if the page does not show it."""

    line: int
    script: str
    expected: str | None


def blocks(page_text: str) -> Iterator[Block]:
    """Yield the fenced blocks of a page, in order."""
    page_comment = page_not_run.search(page_text)
    for match in fence.finditer(page_text):
        line = page_text.count("\n", 0, match.start("text")) + 1
        output = output_fence.match(page_text, match.end())
        would_run = match["language"] in {"sh", "console", "python"} and not (match["file"] or match["continues"])
        page_reason = page_comment["reason"] if page_comment and would_run else ""
        yield Block(
            line,
            match["language"],
            match["text"],
            match["reason"] or page_reason,
            output=output["text"] if output else None,
            file_name=match["file"] or "",
            continues=bool(match["continues"]),
        )


def commands(block: Block) -> Iterator[Command]:
    """Yield the commands of a block. A block that does not run has none."""
    match block.language:
        case _ if block.file_name:
            yield Command(block.line, _save(block.file_name, block.text), None)
        case "sh":
            yield Command(block.line, block.text, block.output)
        case "python":
            script = f"{sys.executable} - <<'END_OF_PROGRAM'\n{block.text}END_OF_PROGRAM\n"
            yield Command(block.line, script, block.output)
        case "console":
            transcripts = re.split(r"^\$ ", block.text, flags=re.MULTILINE)[1:]
            parts = [_command_and_output(transcript) for transcript in transcripts]
            is_output_shown = any(output for _, output in parts)
            for script, output in parts:
                yield Command(block.line, script, output if is_output_shown else None)


def _save(name: str, text: str) -> str:
    return f"cat >{name} <<'END_OF_FILE'\n{text}END_OF_FILE\n"


def _command_and_output(transcript: str) -> tuple[str, str]:
    lines = transcript.splitlines(keepends=True)
    count = next(index for index, line in enumerate(lines, start=1) if not line.endswith("\\\n"))
    return "".join(lines[:count]), "".join(lines[count:])


def page_commands(page: Path) -> list[Command]:
    """Return the commands of all runnable blocks that are not skipped."""
    to_run: list[Command] = []
    programs: list[list[Block]] = []
    for block in blocks(page.read_text(encoding="utf-8")):
        if block.reason_not_to_run:
            continue
        if block.continues:
            programs[-1].append(block)
        elif block.language == "python" and not block.file_name:
            programs.append([block])
        else:
            to_run += commands(block)
    for program in programs:
        to_run += commands(program[0]) if len(program) == 1 else _steps(program)
    return sorted(to_run, key=lambda command: command.line)


def _steps(program: list[Block]) -> Iterator[Command]:
    """Yield one command for each block of a program that runs in a single process.

    After each block, the program writes a line to pipe 9 and waits for one on pipe 8. If the program fails, its end of
    pipe 9 closes, so the shell's `read` fails too.
    """
    first, *middle, last = program
    pause = "__import__('os').write(9, b'\\n'); __import__('os').read(8, 1)\n"
    name = f".program-{first.line}"
    start = (
        f"{_save(name, pause.join(block.text for block in program))}"
        f"mkfifo {name}.resume {name}.paused\n"
        f"{sys.executable} -u {name} 8<{name}.resume 9>{name}.paused & program=$!\n"
        f"exec 8>{name}.resume 9<{name}.paused\n"
    )
    yield Command(first.line, f"{start}read -r <&9\n", first.output)
    for block in middle:
        yield Command(block.line, "echo >&8; read -r <&9\n", block.output)
    yield Command(last.line, "echo >&8; wait $program\n", last.output)


def shell_script(to_run: list[Command], *, port: int, http_port: int = 8080) -> str:
    """Build a bash script that prints a numbered line before the output of each command."""
    parts = [
        "set -euo pipefail",
        "exec 2>&1",
        "trap 'kill $(jobs -p) 2>/dev/null; wait' EXIT",
        f"export EXACTLOG_PORT={port} EXACTLOG_BOOTSTRAP=127.0.0.1:{port}",
        f"is_serving() {{ (: </dev/tcp/127.0.0.1/{port}) 2>/dev/null; }}",
    ]
    for number, command in enumerate(to_run):
        script = _replace_ports(command.script.rstrip(), {USUAL_PORT: str(port), USUAL_HTTP_PORT: str(http_port)})
        parts += [
            f"printf '\\n@@ {number}\\n'",
            _in_background(script, number, command) if script.endswith("&") else script,
        ]
    return "\n".join([*parts, "printf '\\n@@ end\\n'", ""])


def _in_background(script: str, number: int, command: Command) -> str:
    """Start a server, then wait until it accepts connections and has printed as many lines as the page shows."""
    log = f".background-{number}"
    lines = len((command.expected or "").splitlines())
    return (
        f"{script.removesuffix('&')} >{log} 2>&1 &\n"
        f"until is_serving && [ $(wc -l <{log}) -ge {lines} ]; do sleep 0.05; done\n"
        f"cat {log}"
    )


def printed(output: str, *, port: int, http_port: int = 8080) -> dict[str, str]:
    """Return each command's output by its number. The key "end" is present only if all commands succeeded."""
    output = _replace_ports(output, {str(port): USUAL_PORT, str(http_port): USUAL_HTTP_PORT})
    pieces = re.split(r"^@@ (\w+)\n", output, flags=re.MULTILINE)
    return dict(zip(pieces[1::2], pieces[2::2], strict=True))


def _replace_ports(text: str, ports: dict[str, str]) -> str:
    return re.sub("|".join(ports), lambda match: ports[match[0]], text)


def output_matches(expected: str, actual: str) -> bool:
    """Compare output with the page, where `…` matches any text and all timestamps are equal."""
    return _pattern(expected).fullmatch(_normalise(actual)) is not None


def missing_outputs(page: list[Block], actual: str) -> list[str]:
    """Return the expected outputs that are not found, in the page's order, in the joined output of all its blocks."""
    missing = []
    rest = _normalise(actual)
    for expected in (block.output for block in page if block.output):
        whole_lines = f"^ *{_pattern(expected).pattern}$"
        if found := re.search(whole_lines, rest, re.MULTILINE | re.DOTALL):
            rest = rest[found.end() :]
        else:
            missing.append(expected)
    return missing


def _pattern(expected: str) -> re.Pattern[str]:
    return re.compile(".*?".join(re.escape(part) for part in _normalise(expected).split("…")), re.DOTALL)


def _normalise(text: str) -> str:
    lines = "\n".join(line.rstrip() for line in text.strip().splitlines())
    return re.sub(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{3}Z|\b1\d{12}\b", "(time)", lines)
