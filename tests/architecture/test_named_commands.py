"""The commands that messages and docstrings recommend exist."""

import re

import click

from exactlog.cli.main import cli
from tests.peers import PROJECT


def test_source_names_only_commands_that_exist():
    context = click.Context(cli)
    for path in (PROJECT / "src").rglob("*.py"):
        for name, subcommand in re.findall(r"`exactlog ([a-z]+)(?: ([a-z][a-z-]+))?", path.read_text()):
            command = cli.get_command(context, name)
            if subcommand and isinstance(command, click.Group):
                command = command.get_command(context, subcommand)
            assert command is not None, (path, name, subcommand)
