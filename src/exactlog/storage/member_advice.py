"""The advice for damage in a cluster member's directory, where restoring a backup would only be more damage."""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from exactlog.core.model.errors import DamageError, ExactlogError
from exactlog.storage.fs.directory_lock import MEMBER_FILE

MEMBER_ADVICE: Final = (
    "change nothing in this cluster member's directory; while the member runs, it fetches damaged files from the "
    "others, and `exactlog cluster status` shows the progress"
)


def is_in_member(path: str | Path) -> bool:
    """Return whether a path is a member's data directory, or is inside one."""
    location = Path(os.path.realpath(path))
    return any(os.access(each / MEMBER_FILE, os.F_OK) for each in (location, *location.parents))


def correct_advice(error: ExactlogError, path: str | Path) -> None:
    """Replace the hint of an error about the files below a path, if it advises a restore into a member's directory."""
    if _needs_backup(error) and is_in_member(path):
        error.hint = MEMBER_ADVICE


def _needs_backup(error: BaseException | None) -> bool:
    """Check the cause too, because callers wrap an error to add the partition or the offset."""
    return isinstance(error, DamageError) and (error.needs_backup or _needs_backup(error.__cause__))


@contextmanager
def correcting_advice(path: str | Path) -> Iterator[None]:
    """Apply `correct_advice` to the errors of code that reads the files below a path."""
    try:
        yield
    except ExactlogError as error:
        correct_advice(error, path)
        raise
