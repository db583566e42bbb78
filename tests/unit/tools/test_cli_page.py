"""The generated command reference in docs/reference/cli.md."""

import re

import click
import pytest

from exactlog.cli.main import cli
from exactlog.cli.settings import GlobalOption
from tools import cli_page


def test_page_is_current():
    page = cli_page.PAGE.read_text(encoding="utf-8")

    assert cli_page.render(page) == page, "run python -m tools.cli_page"


def test_reference_lists_commands_that_are_imported_on_demand():
    assert "\n`exactlog pipeline load " in cli_page.render(cli_page.MARKER)


def test_usage_lists_arguments_and_only_required_options():
    page = cli_page.render(cli_page.MARKER)

    assert "`exactlog consume TOPIC...`" in page
    assert "`exactlog topic trim NAME --to POSITION`" in page
    assert "`exactlog journal lag --store URL`" in page


def test_reference_has_every_option_with_its_help():
    for path, command in cli_page._leaves("exactlog", cli):
        section = "\n".join(cli_page._section(path, command, {}))
        for option in command.params:
            if isinstance(option, click.Option) and not (option.hidden or isinstance(option, GlobalOption)):
                assert option.help, f"{path} {option.opts[0]} has no help"
                assert f"- `{option.opts[0]}" in section


def test_option_that_commands_of_a_group_share_is_described_once():
    group = cli_page.render(cli_page.MARKER).partition("\n## cluster\n")[2].partition("\n## ")[0]

    assert group.count("- `--tls-key FILE`:") == 1
    assert re.search(r"As for \[cluster (\S+)\]\(#cluster-\1\): [^\n]*`--tls-key`", group)


def test_only_several_options_are_worth_a_link_to_another_group():
    page = cli_page.render(cli_page.MARKER)

    assert page.count("- `--skip-footer N`:") == 1
    assert page.count("- `--yes`: Confirm the deletion.") > 1


@pytest.mark.parametrize(("arguments", "code", "is_rewritten"), [(["--check"], 1, False), ([], 0, True)])
def test_stale_page_is_reported_or_rewritten(tmp_path, monkeypatch, arguments, code, is_rewritten):
    page = tmp_path / "cli.md"
    page.write_text(f"By hand.\n{cli_page.MARKER}\nstale\n")
    monkeypatch.setattr(cli_page, "PAGE", page)
    monkeypatch.setattr("sys.argv", ["cli_page", *arguments])

    assert cli_page.main() == code
    assert page.read_text().startswith("By hand.\n")
    assert ("stale" not in page.read_text().splitlines()) is is_rewritten
