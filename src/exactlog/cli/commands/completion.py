"""`exactlog completion`: shell completion for commands, options, topics and groups."""

import click
from click.shell_completion import get_completion_class

from exactlog.cli.formats.output import write_line
from exactlog.cli.settings import Command

COMPLETE_VARIABLE = "_EXACTLOG_COMPLETE"
"""The shell's completion function sets this variable when it requests candidates."""


SET_UP = """\b
Setup:
  bash:  eval "$(exactlog completion bash)"    in ~/.bashrc
  zsh:   eval "$(exactlog completion zsh)"     in ~/.zshrc, after compinit
  fish:  exactlog completion fish > ~/.config/fish/completions/exactlog.fish
"""


@click.command(cls=Command, epilog=SET_UP)
@click.argument("shell", type=click.Choice(["bash", "zsh", "fish"]))
@click.pass_context
def completion(context: click.Context, /, *, shell: str) -> None:
    """Print the completion script for SHELL. It also completes topic and group names."""
    kind = get_completion_class(shell)
    assert kind is not None, "click supports every shell in the choice"
    completer = kind(context.find_root().command, {}, "exactlog", COMPLETE_VARIABLE)
    write_line(completer.source_template % completer.source_vars())
