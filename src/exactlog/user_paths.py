"""Resolves the paths that users give, and tells a missing path from an unreachable one."""

import errno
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


def is_present(path: Path) -> bool:
    """Return whether a path exists. Raise `OSError` if a denial or a broken link leaves that unknown.

    `Path.exists` returns False for a link to a disk that is not mounted, and from Python 3.14 also for a denial.
    """
    try:
        path.stat()
    except FileNotFoundError, NotADirectoryError:
        nearest = next((each for each in (path, *path.parents) if os.path.lexists(each)), path)
        if nearest.is_symlink() and not nearest.exists():
            raise OSError(errno.ENOLINK, "the link's target is missing", os.fspath(nearest)) from None
        return False
    return True
