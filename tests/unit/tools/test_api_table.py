"""The table of supported APIs, generated from the handlers' docstrings."""

import re

import pytest

from tools.api_table import BEGIN, END, not_done, table_lines, with_table

DOC = """EndTxn (key 26), versions 0 to 4.

Does: commits or aborts.
Not done: version 5, and
the bump of the epoch.
Versions: 3 flexible.
"""


def test_not_done_section_becomes_one_line_without_its_full_stop() -> None:
    assert not_done(DOC) == "version 5, and the bump of the epoch"


def test_handler_without_a_not_done_section_has_an_empty_cell() -> None:
    assert not_done("Metadata (key 3), versions 0 to 13.\n\nDoes: all of it.\n") == ""


def test_generated_table_replaces_the_old_one() -> None:
    page = with_table(f"# Title\n\n{BEGIN}\nthe table of last week\n{END}\n\nafter\n")

    assert page.startswith(f"# Title\n\n{BEGIN}\n| API |")
    assert page.endswith(f"|\n{END}\n\nafter\n")
    assert "last week" not in page


def test_page_without_markers_is_rejected() -> None:
    with pytest.raises(ValueError, match=re.escape(BEGIN)):
        with_table("# Title\n")


def test_every_row_has_a_cell_for_every_heading() -> None:
    assert len({line.replace(r"\|", "").count("|") for line in table_lines()}) == 1
