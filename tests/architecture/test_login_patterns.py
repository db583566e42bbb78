"""Logins must work on Python 3.11.0 to 3.11.4, whose `re` keeps the input of a possessive group's failed repetition."""

import re

from tests.peers import PROJECT


def test_login_patterns_have_no_possessive_group():
    sources = {path.name: path.read_text() for path in (PROJECT / "src/exactlog/core/security").glob("*.py")}

    assert "sasl.py" in sources
    assert [name for name, text in sources.items() if re.search(r"\)[*+?]\+", text)] == []
