"""The generated command reference in docs/reference/cli.md."""

import pytest

from tools import cli_page


def test_page_is_current():
    page = cli_page.PAGE.read_text(encoding="utf-8")

    assert cli_page.render(page) == page, "run python -m tools.cli_page"


def test_reference_lists_commands_that_are_imported_on_demand():
    assert "\n- `pipeline load " in cli_page.render(cli_page.MARKER)


def test_reference_lists_arguments_and_only_required_options():
    page = cli_page.render(cli_page.MARKER)

    assert "- `consume TOPIC...`" in page
    assert "- `topic trim NAME --to POSITION`" in page
    assert "- `journal lag --store URL`" in page


@pytest.mark.parametrize(("arguments", "code", "is_rewritten"), [(["--check"], 1, False), ([], 0, True)])
def test_stale_page_is_reported_or_rewritten(tmp_path, monkeypatch, arguments, code, is_rewritten):
    page = tmp_path / "cli.md"
    page.write_text(f"By hand.\n{cli_page.MARKER}\nstale\n")
    monkeypatch.setattr(cli_page, "PAGE", page)
    monkeypatch.setattr("sys.argv", ["cli_page", *arguments])

    assert cli_page.main() == code
    assert page.read_text().startswith("By hand.\n")
    assert ("stale" not in page.read_text().splitlines()) is is_rewritten
