"""Resolves the paths that users give."""

import os
from pathlib import Path


def user_path(path: str | os.PathLike[str]) -> Path:
    """Return the absolute path that a shell user means. Call it on entry, because the working directory may change.

    A leading `~` is the home directory. Earlier releases created a directory named `~` instead, so a path that exists
    in that form stays there.
    """
    if not os.path.lexists(path):
        path = os.path.expanduser(path)  # noqa: PTH111  Path.expanduser raises for a name such as ~draft
    return Path(path).absolute()
