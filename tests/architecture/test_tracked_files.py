"""Tracked files contain no registry hosts or machine paths, and the documentation's links resolve."""

import re

from tests.architecture.tree import PROJECT, markdown_pages, project_files, shown

# The names are split so that this file does not match its own patterns.
REGISTRY_HOSTS = (
    ("pypi", "org"),
    ("pythonhosted", "org"),
    ("repo1", "maven", "org"),
    ("repo", "maven", "apache", "org"),
    ("proxy", "golang", "org"),
    ("sum", "golang", "org"),
    ("npmjs", "org"),
    ("crates", "io"),
    ("deb", "debian", "org"),
)
HOME_FOLDERS = ("work", "root", "home", "Users", "farm", "opt")

FORBIDDEN = (
    re.compile("|".join(rf"\b{re.escape('.'.join(parts))}\b" for parts in REGISTRY_HOSTS)),
    re.compile(rf"(?<![\w./}}~-])/(?:{'|'.join(HOME_FOLDERS)})/"),
    re.compile(r"\b(?:DESIGN|INTERFACES)[.]md\b|\bshared/(?:reference|seeds|design|bench|tools)\b|[.]library\b"),
)
CODE_OR_LINK = r"`[^`\n]*`|\[[^\]]+\]\(([^)\s#]+)[^)]*\)"  # `class Entry[T](Base)` is no link


def test_no_file_names_a_registry_a_machine_or_a_working_paper() -> None:
    found = [
        f"{shown(path)}:{number}: {line.strip()[:100]}"
        for path in project_files()
        for number, line in enumerate(path.read_bytes().decode("utf-8", errors="replace").splitlines(), start=1)
        if any(pattern.search(line) for pattern in FORBIDDEN)
    ]

    assert found == []


def test_every_relative_link_points_to_an_existing_file() -> None:
    broken = [
        f"{shown(page)}: {target}"
        for page in markdown_pages()
        for target in re.findall(CODE_OR_LINK, page.read_text())
        if target and "://" not in target and not target.startswith("mailto:") and not (page.parent / target).exists()
    ]

    assert broken == []


def test_every_test_that_the_guarantees_name_exists() -> None:
    named = re.findall(r"`(\w+/[\w/.]*)`", (PROJECT / "docs" / "guarantees.md").read_text())

    assert [name for name in named if name != "tests/" and not (PROJECT / "tests" / name).exists()] == []


def test_documentation_index_lists_every_page() -> None:
    docs = PROJECT / "docs"
    indexes = [page for page in markdown_pages() if page.is_relative_to(docs) and page.name == "README.md"]
    indexed = {
        (index.parent / target).resolve()
        for index in indexes
        for target in re.findall(r"\]\(([^)#]+)", index.read_text())
    }
    pages = [page for page in markdown_pages() if page.is_relative_to(docs) and page not in indexes]

    assert [shown(page) for page in pages if page not in indexed] == []
