"""The type of the `--data-dir` options."""

import os
from pathlib import Path

import click

from exactlog.user_paths import user_path


class DataDirectory(click.Path):
    """A path whose leading `~` is expanded as `serve` does it. A shell leaves the one in `--data-dir=~/data`."""

    def coerce_path_result(self, value: str | os.PathLike[str]) -> Path:
        if os.fspath(value).startswith("~"):
            return user_path(value)
        return Path(value)
