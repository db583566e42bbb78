"""The generated signatures and summaries in docs/reference/api/."""

import re
from importlib import import_module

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
    assert "### DamageError\n\nBase `ExactlogError`, code `damage`. Stored data is corrupt." in page
    assert "- `def __init__(message: str, *, hint: str='')`\n- `hint: str`\\\n  Advice on" in page


@pytest.mark.parametrize("render", [api_pages.render, api_pages.render_for_site])
@pytest.mark.parametrize(("package", "first"), [("exactlog.journal", "Journals"), ("exactlog.wal", "Wal")])
def test_page_starts_with_an_entry_point_and_ends_with_the_errors(render, package, first):
    module = import_module(package)
    classes = [name for name in module.__all__ if isinstance(getattr(module, name), type)]
    errors = [name for name in classes if issubclass(getattr(module, name), Exception)]

    names = re.findall(rf"(?:^### |^::: {package}\.|\[`)(\w+)", render(package, ""), re.MULTILINE)

    assert sorted(names) == sorted(module.__all__)
    assert names[0] == first
    assert sorted(names[-len(errors) :]) == sorted(errors)


def test_page_omits_internal_methods():
    page = api_pages.render("exactlog.journal", "")

    assert "def update[State](" in page
    assert "def new_update" not in page


def test_page_has_only_the_constructors_that_a_program_calls():
    page = api_pages.render("exactlog.log", "")

    assert "def __init__(partition: Partition)" in page  # DeltaStore
    assert page.count("def __init__(") == 1


def test_inherited_member_and_error_are_described_once():
    page = api_pages.render("exactlog.eos", "")

    assert page.count("def use_offsets(") == 1
    assert re.search(r"- As in `\w+`: .*`use_offsets`", page)
    assert "[`AbortableError`](errors.md#abortableerror)" in page
    assert "### AbortableError" not in page


def test_wrapper_shows_only_what_differs_from_its_model():
    wrapper = api_pages.render("exactlog.wal", "").partition("### SyncRegion\n")[2].partition("\n### ")[0]

    assert re.search(r"- As in `Region`: .*`mark_deleted`.*`is_fenced`", wrapper)
    assert "See `Region`. `apply` may block." in wrapper
    assert "`def read(...) -> Iterator[WalEntry[Any]]`" in wrapper


def test_type_that_two_packages_export_is_described_on_one_page():
    assert "`class NewRecord(" in api_pages.render("exactlog.client", "")
    assert "### NewRecord\n\nSee [exactlog.client.NewRecord](client.md#newrecord)." in api_pages.render(
        "exactlog.log", ""
    )


def test_keyword_of_many_functions_is_spelled_out_once():
    page = api_pages.render("exactlog.pipeline", "")

    assert page.count("is_stopping: Callable[[], bool]=lambda: False") == 1
    assert ", is_stopping=...)" in page


def test_long_enum_lists_its_names_and_the_rule_of_its_values():
    page = api_pages.render("exactlog.testing", "")

    assert "numbered from -1, in this order: `UNKNOWN_SERVER_ERROR`, `NONE`, `OFFSET_OUT_OF_RANGE`," in page
    assert "in lower case, with hyphens: `ABORTED_READ`, `EARLY_READ`," in page
