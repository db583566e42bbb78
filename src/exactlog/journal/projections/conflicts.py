"""Decides whether a handler's conflict is repeated, and reports one that keeps recurring."""

import logging
from typing import Final

from exactlog.core.journal.conflict import Conflict

_log = logging.getLogger(__name__)

REPORTED_FROM: Final = 20
"""A batch is halved after each conflict, so by then a single event has lost at least ten times."""
WAY_OUT: Final = (
    "make the handler's slow calls before it loads the entity, or append with expect=ANY if the new events do not "
    "depend on the entity's state"
)


class Conflicts:
    """Distinguishes a handler that has lost a race from one whose expectation is wrong.

    After a lost race the handler loads the entity again, and so expects something else. A wrong expectation recurs.
    """

    def __init__(self, projection: str) -> None:
        self._projection = projection
        self._last: object = None
        self._lost = 0
        self._warn_at = REPORTED_FROM

    @property
    def is_persistent(self) -> bool:
        """Whether so many races were lost in a row that the handler may never win one."""
        return self._lost >= REPORTED_FROM

    def is_contention(self, error: Exception) -> bool:
        """Note why an attempt failed, and return whether another attempt can succeed without counting as a failure."""
        if not isinstance(error, Conflict):
            return False
        if error.actual is None and error.expected.record_id is None:  # a loaded entity would name its incarnation
            return False
        previous = self._last
        self._last = (error.key, error.expected)
        if self._last == previous:
            return False
        self._note_lost_race(error)
        return True

    def _note_lost_race(self, error: Conflict) -> None:
        self._lost += 1
        if self._lost < self._warn_at:
            _log.info("projection %s repeats a batch after a conflict: %s", self._projection, error)
            return
        self._warn_at *= 2
        _log.warning(
            "projection %s has lost %d conflicts in a row, because other writers change journal %s while its handler "
            "runs; %s",
            self._projection,
            self._lost,
            error.key,
            WAY_OUT,
        )
