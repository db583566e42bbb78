"""Every `*_format.py` module has a page with the same name in docs/formats/, and the reverse."""

from tests.architecture.tree import PROJECT, markdown_pages, python_files, shown

PAGES = PROJECT / "docs" / "formats"
FORMATS = [path for path in python_files("src/exactlog") if path.stem.endswith("_format")]


def test_every_format_has_a_page_of_its_name() -> None:
    assert [path.stem for path in FORMATS if not (PAGES / f"{path.stem}.md").is_file()] == []


def test_every_page_of_a_format_has_its_module() -> None:
    modules = {path.stem for path in FORMATS}
    pages = [page for page in markdown_pages() if page.parent == PAGES and page.stem.endswith("_format")]

    assert [shown(page) for page in pages if page.stem not in modules] == []
