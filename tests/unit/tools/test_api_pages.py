"""The generated signatures and summaries in docs/reference/api/."""

import pytest

from tools import api_pages


@pytest.mark.parametrize("package", api_pages.PAGES)
def test_page_is_current(package):
    page = api_pages.PAGES[package].read_text(encoding="utf-8")

    assert api_pages.render(package, page) == page, "run make docs"


def test_page_keeps_its_introduction_and_lists_methods_with_their_summaries():
    page = api_pages.render("exactlog.errors", f"By hand.\n{api_pages.MARKER}\nOutdated.\n")

    assert page.startswith("By hand.\n")
    assert "Outdated." not in page
    assert "## DamageError\n\n`class DamageError(ExactlogError)`\n\nStored data is corrupt." in page
    assert "- `def __init__(self, message: str, *, hint: str='') -> None`\n- `hint: str`\\\n  Advice on" in page
