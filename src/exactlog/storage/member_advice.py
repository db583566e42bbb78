"""The advice for damage in a cluster member's directory, where restoring a backup would only be more damage."""

import os
from pathlib import Path
from typing import Final

from exactlog.storage.fs.directory_lock import MEMBER_FILE

MEMBER_ADVICE: Final = (
    "change nothing in this cluster member's directory; while the member runs, it fetches damaged files from the "
    "others, and `exactlog cluster status` shows the progress"
)


def is_in_member(path: str | Path) -> bool:
    """Return whether a path is a member's data directory, or is inside one."""
    location = Path(os.path.realpath(path))
    return any(os.access(each / MEMBER_FILE, os.F_OK) for each in (location, *location.parents))
