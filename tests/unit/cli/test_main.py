import json
import os
import subprocess
import sys

import click
import pytest

from exactlog import __version__
from exactlog.cli import main as main_module
from exactlog.cli.formats.output import write_line
from exactlog.cli.main import COMMANDS, cli, main
from exactlog.cli.settings import Command, Group, LazyGroup, Settings
from exactlog.core.model.errors import DirectoryLockedError

LIGHT = """
import sys
from exactlog.cli.main import main
assert main(sys.argv[1:]) == 0
heavy = {"asyncio", "ssl", "socket", "msgspec", "cramjam", "crc32c", "sqlite3", "logging", "importlib.metadata"}
ours = {name for name in sys.modules if name.startswith("exactlog.") and name.count(".") > 1}
print(sorted(heavy & set(sys.modules)), sorted(ours))
"""

ALL_THAT_HELP_NEEDS = [
    *(
        f"exactlog.cli.{name}"
        for name in ("errors", "exit_codes", "formats", "formats.output", "guidance", "main", "settings")
    ),
    *(f"exactlog.core.{name}" for name in ("model", "model.error_code", "model.errors")),
]


@click.command(cls=Command)
@click.option("--raise", "kind", default="")
@click.pass_obj
def probe(settings, kind):
    """Print the settings, or raise the requested error."""
    if kind == "error":
        raise DirectoryLockedError("d", owner_pid=4, owner_host="h")
    if kind == "os":
        raise PermissionError(13, "Permission denied", "/srv/d")
    if kind == "interrupt":
        raise KeyboardInterrupt
    write_line(json.dumps([settings.bootstrap, settings.output, settings.quiet, settings.verbose]))


@click.command(cls=Command)
@click.option("--json", "is_json", is_flag=True)
@click.pass_obj
def own(settings, is_json):
    write_line(json.dumps([is_json, settings.output]))


@click.group(cls=Group)
def nested(): ...


nested.add_command(probe, "probe")


@pytest.fixture
def run_probe(monkeypatch, capsys):
    """Return a function that runs the CLI with this module's commands and returns (exit code, stdout, stderr)."""
    lazy = {name: (__name__, f"Says {name}.") for name in ("probe", "own", "nested")}
    monkeypatch.setitem(sys.modules, __name__, sys.modules[__name__])
    monkeypatch.setattr(cli, "_lazy", lazy)
    monkeypatch.delenv("EXACTLOG_BOOTSTRAP", raising=False)

    def run_main(*arguments):
        code = main(arguments)
        captured = capsys.readouterr()
        return code, captured.out, captured.err

    return run_main


def test_version_is_printed(run_probe):
    assert run_probe("--version") == (0, f"exactlog {__version__}\n", "")


@pytest.mark.parametrize("arguments", [["--version"], ["--help"], []])
def test_version_and_help_import_nothing_but_the_command_line_itself(arguments):
    shown = subprocess.run([sys.executable, "-c", LIGHT, *arguments], capture_output=True, text=True, check=True)

    assert shown.stdout.splitlines()[-1] == f"[] {ALL_THAT_HELP_NEEDS}"


def test_help_without_a_command_lists_commands_without_importing_them(run_probe):
    code, out, _ = run_probe()

    assert code == 0
    assert "Says nested." in out
    assert "exactlog produce" in out


def test_every_registered_command_loads_and_has_a_summary():
    context = click.Context(cli)
    for name, (_, explanation) in COMMANDS.items():
        assert isinstance(cli.get_command(context, name), click.Command)
        assert explanation.endswith(".")


@pytest.mark.parametrize(
    "arguments",
    [
        ["-b", "h:1", "-o", "jsonl", "-q", "-vv", "probe"],
        ["probe", "-b", "h:1", "-o", "jsonl", "-q", "-vv"],
        ["nested", "-b", "h:1", "probe", "--output", "jsonl", "-q", "-v", "-v"],
    ],
)
def test_global_options_are_accepted_anywhere(run_probe, arguments):
    code, out, _ = run_probe(*arguments)

    assert (code, json.loads(out)) == (0, ["h:1", "jsonl", True, 2])


def test_innermost_global_option_wins(run_probe):
    assert json.loads(run_probe("-b", "h:1", "probe", "-b", "h:2")[1])[0] == "h:2"


def test_json_flag_is_short_for_output_json(run_probe):
    assert json.loads(run_probe("probe", "--json")[1])[1] == "json"
    assert json.loads(run_probe("--json", "probe")[1])[1] == "json"


def test_bootstrap_flag_overrides_the_environment(run_probe, monkeypatch):
    monkeypatch.setenv("EXACTLOG_BOOTSTRAP", "h:9")

    assert json.loads(run_probe("probe")[1])[0] == "h:9"
    assert json.loads(run_probe("-b", "h:1", "probe")[1])[0] == "h:1"


def test_bootstrap_defaults_to_localhost(run_probe):
    assert json.loads(run_probe("probe")[1]) == ["127.0.0.1:9092", None, False, 0]


def test_command_option_overrides_a_global_option_of_the_same_name(run_probe):
    assert json.loads(run_probe("own", "--json")[1]) == [True, None]
    assert json.loads(run_probe("own", "-o", "json")[1]) == [False, "json"]


def test_error_exits_with_its_code_and_prints_one_json_line(run_probe):
    code, out, err = run_probe("probe", "--raise", "error")

    assert (code, out) == (9, "")
    assert json.loads(err)["error"]["code"] == "directory-locked"


def test_error_in_table_mode_prints_as_text(run_probe):
    code, _, err = run_probe("probe", "--raise", "error", "-o", "table")

    assert code == 9
    message, hint = err.splitlines()
    assert message.startswith("exactlog: ")
    assert {"d", "4", "h"} <= set(message.split())
    assert hint == "  stop that process first; each broker needs its own data directory"


def test_usage_error_exits_with_2(run_probe):
    code, out, err = run_probe("probe", "--nope")

    assert (code, out) == (2, "")
    assert json.loads(err)["error"]["code"] == "usage"
    assert "exactlog probe --help" in json.loads(err)["error"]["hint"]


def test_usage_error_in_table_mode_prints_the_usage(run_probe):
    code, _, err = run_probe("-o", "table", "nope")

    assert code == 2
    assert err.startswith("Usage: exactlog")
    assert "'nope'" in err


def test_os_error_is_reported_without_a_traceback(run_probe):
    code, _, err = run_probe("probe", "--raise", "os")

    assert code == 1
    assert json.loads(err)["error"]["message"] == "[Errno 13] Permission denied: '/srv/d'"


def test_interrupt_exits_with_130(run_probe):
    assert run_probe("probe", "--raise", "interrupt")[0] == 130


def test_command_return_value_is_the_exit_code(run_probe, monkeypatch):
    monkeypatch.setattr(probe, "callback", lambda kind: 7)

    assert run_probe("probe")[0] == 7


@pytest.mark.parametrize("size", [1, 1_000_000])
def test_closed_output_pipe_exits_quietly(size):
    program = f"""
import sys
import click
from exactlog.cli.main import cli, main
from exactlog.cli.settings import Command
from exactlog.cli.formats.output import write_line
import types
@click.command(cls=Command)
def flood():
    for _ in range({size}):
        write_line("x" * 10)
module = types.ModuleType("flood_module")
module.flood = flood
sys.modules["flood_module"] = module
cli._lazy = {{"flood": ("flood_module", "")}}
sys.exit(main(["flood"]))
"""
    reading, writing = os.pipe()
    os.close(reading)
    shown = subprocess.run(
        [sys.executable, "-c", program], stdout=writing, stderr=subprocess.PIPE, text=True, check=False
    )
    os.close(writing)

    assert (shown.returncode, shown.stderr) == (0, "")


def test_main_module_can_be_run():
    shown = subprocess.run(
        [sys.executable, "-m", "exactlog.cli.main", "nope"], capture_output=True, text=True, check=False
    )

    assert shown.returncode == 2


def test_output_defaults_to_a_table_on_a_terminal(monkeypatch):
    settings = Settings()
    monkeypatch.setattr(main_module.sys.stdout, "isatty", lambda: True, raising=False)

    assert (settings.output_of_list(), settings.output_of_records()) == ("table", "table")


@pytest.mark.parametrize(("options", "start"), [([], "exactlog: "), (["-o", "json"], '{"error":')])
def test_error_on_a_terminal_is_text_when_only_standard_output_is_redirected(monkeypatch, capsys, options, start):
    monkeypatch.setattr(sys.stderr, "isatty", lambda: True)

    assert main_module.main([*options, "topic", "list", "-b", "nope://x"]) == 2
    assert capsys.readouterr().err.startswith(start)


def test_output_without_a_terminal_is_json_for_lists_and_jsonl_for_records():
    settings = Settings()

    assert (settings.output_of_list(), settings.output_of_records()) == ("json", "jsonl")
    assert Settings(output="table").output_of_records() == "table"


def test_quiet_suppresses_messages(capsys):
    Settings(quiet=True).say("x")
    Settings().say("y")

    captured = capsys.readouterr()
    assert (captured.out, captured.err) == ("", "y\n")


def test_root_command_loads_subcommands_lazily():
    assert isinstance(cli, LazyGroup)


def test_missing_subcommand_is_a_short_usage_error(run_probe):
    code, out, err = run_probe("--json", "nested")

    assert (code, out) == (2, "")
    assert json.loads(err)["error"] | {"message": "Missing command."} == json.loads(err)["error"]
