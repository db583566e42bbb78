"""The `--isolation` and `--control` options of the commands that read records."""

from typing import Final

import click

from exactlog.core.model.isolation_level import IsolationLevel

ISOLATION_LEVELS: Final = {level.name.lower(): level for level in IsolationLevel}

isolation_option = click.option(
    "--isolation",
    type=click.Choice(list(ISOLATION_LEVELS)),
    default="read_committed",
    show_default=True,
    help="read_committed hides records of open and aborted transactions.",
)

control_option = click.option("--control", is_flag=True, help="Also print transaction markers.")
