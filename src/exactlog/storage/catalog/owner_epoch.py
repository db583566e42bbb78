"""Chooses the owner epoch of a startup so that two histories of one data directory never share an epoch.

A directory that is restored from a copy has an old catalog. If it only counted on, it would reuse the epochs of the
startups that came after the copy, and readers could not tell its new records from the lost ones. So a startup takes its
epoch from the clock unless it is certain enough that it directly follows the startup that the catalog recorded.

Two facts decide that. A copied file has a new inode change time, which no tool can preserve. A file system snapshot
that is rolled back does preserve it, so the previous startup must also be recent.
"""

import random
import time
from contextlib import suppress
from pathlib import Path
from typing import Final

from msgspec import Struct

from exactlog.core.log.positions import FORK_STEP_MIN

STAMP_NAME: Final = "startup.stamp"
"""An empty file next to the catalog. Only its inode and change time matter."""

_RECENT_S: Final = 600
_CLOCK_ORIGIN_S: Final = 1_577_836_800  # 2020-01-01, so that the seconds fit an epoch's 31 bits until 2087
_CLOCK_EPOCH_MAX: Final = 2**31 - 2**24
_STEPS: Final = range(FORK_STEP_MIN, 1_100)
_SCHEMA_ID_GAP: Final = 100_000  # as many as a registry holds
_SCHEMA_ID_SPREAD: Final = 1_000_000


class Startup(Struct, frozen=True):
    """The time of a startup, and the identity of the stamp file."""

    time_s: int
    stamp: str

    def follows(self, previous: Startup) -> bool:
        """Return whether no other startup can have come between `previous` and this one, as far as that is visible."""
        return self.stamp == previous.stamp and 0 <= self.time_s - previous.time_s < _RECENT_S


def current_startup(catalog_path: str) -> Startup:
    """Describe this startup, and create the stamp file if it is missing."""
    now_ns = time.time_ns()
    stamp = f"unreadable at {now_ns}"  # differs from every other stamp, which only makes the epoch jump
    path = Path(catalog_path).with_name(STAMP_NAME)
    with suppress(OSError):
        if not path.exists():
            path.touch()
        found = path.stat()
        stamp = f"{found.st_ino}:{found.st_ctime_ns}"
    return Startup(now_ns // 1_000_000_000, stamp)


def forked_epoch(stored: int) -> int:
    """Return an epoch above all that another history of the directory has used since the `stored` one.

    The random step separates restores that follow each other within minutes, or whose clock is wrong.
    """
    from_clock = int(time.time()) - _CLOCK_ORIGIN_S
    return max(from_clock if from_clock < _CLOCK_EPOCH_MAX else 0, stored + random.choice(_STEPS))  # noqa: S311


def forked_schema_id(last: int) -> int:
    """Return a schema id above those that another history of the directory has assigned after `last`.

    That history may have begun with a restore too. The clock separates restores that are weeks apart, and the random
    step those that are closer. Ids have 31 bits, so the step is small enough for more than a thousand restores.
    """
    from_clock = int(time.time()) - _CLOCK_ORIGIN_S
    floor = max(from_clock if from_clock < _CLOCK_EPOCH_MAX // 2 else 0, last + _SCHEMA_ID_GAP)
    return floor + 1 + random.SystemRandom().randrange(_SCHEMA_ID_SPREAD)
