"""The manual's shell examples can be pasted into zsh, the default shell of macOS.

An interactive zsh has no comments, so it passes `# text` as arguments. It also fails on a pattern that matches no file,
such as an unquoted `.[kafka]` or a URL with a query.
"""

import re

import pytest

from tests.architecture.snippets import blocks, commands
from tests.architecture.tree import markdown_pages, shown

HERE_DOCUMENT = re.compile(r"<<-? ?['\"]?(\w+)['\"]?([^\n]*)\n.*?^\s*\1$", re.MULTILINE | re.DOTALL)
QUOTED = re.compile(r"""\\.|'[^']*'|"(?:\\.|[^"\\])*"|\$[?#]""", re.DOTALL)
INLINE_COMMAND = re.compile(r"`((?:pip|pipx|uv|curl) [^`]+)`")


def unsafe_words(script):
    """Return the words that start a comment or have an unquoted `?` or `[...]`."""
    unquoted = QUOTED.sub("_", HERE_DOCUMENT.sub(r"\2", script))
    return [word for word in unquoted.split() if re.search(r"^#|\?|\[.+\]", word)]


def shell_examples(page_text):
    yield from INLINE_COMMAND.findall(page_text)
    for block in blocks(page_text):
        if block.language == "console":
            yield from (command.script for command in commands(block))
        elif block.language in {"sh", "bash", "zsh", "shell"}:
            yield block.text


def test_shell_examples_have_no_comment_or_unquoted_pattern():
    unsafe = [
        (shown(page), words, script)
        for page in markdown_pages()
        for script in shell_examples(page.read_text(encoding="utf-8"))
        if (words := unsafe_words(script))
    ]

    assert unsafe == []


@pytest.mark.parametrize(
    ("script", "expected"),
    [
        ("make setup  # the user's environment", ["#"]),
        ("# first\nmake", ["#"]),
        ("pip install .[kafka]", [".[kafka]"]),
        ("curl $API/records?from=0", ["$API/records?from=0"]),
        ("pip install '.[kafka]' && echo \"a # b?\" $?", []),
        ("[ -d data ] && open page.html#top", []),
        ("cat > a.py <<'END'\nrows[0]  # the first\nEND\n", []),
    ],
)
def test_unsafe_words_are_found_only_outside_quotes(script, expected):
    assert unsafe_words(script) == expected
