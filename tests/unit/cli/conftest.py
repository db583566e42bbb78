import io
import json
import os
import sys

import click
import pytest

from exactlog.cli.main import cli, main
from tests.support.broker_fixtures import exactlog_broker  # noqa: F401  a fixture

# A command is imported on first use. During a test, it would keep a constant that this test has patched.
for command in cli.list_commands(click.Context(cli)):
    cli.get_command(click.Context(cli), command)


class Ran:
    """The exit code and output of a command."""

    def __init__(self, code, out, err):
        self.code, self.out, self.err = code, out, err

    @property
    def rows(self):
        """The output, parsed as JSON lines."""
        return [json.loads(line) for line in self.out.splitlines()]

    @property
    def value(self):
        """The output, parsed as one JSON value."""
        return json.loads(self.out)

    @property
    def error(self):
        """The JSON error on standard error."""
        return json.loads(self.err)["error"]


@pytest.fixture
def clean_environment(monkeypatch):
    for name in [name for name in os.environ if name.startswith("EXACTLOG_")]:
        monkeypatch.delenv(name)


@pytest.fixture
def run(exactlog_broker, capsys, monkeypatch, clean_environment):  # noqa: F811
    """Return a function that runs the command line against a real broker."""
    monkeypatch.setenv("EXACTLOG_BOOTSTRAP", exactlog_broker.bootstrap_servers)

    def run_main(*arguments, stdin=b""):
        monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(stdin)))
        code = main([str(argument) for argument in arguments])
        captured = capsys.readouterr()  # not capfd, because clients of other tests may still log to the descriptor
        return Ran(code, captured.out, captured.err)

    return run_main
