"""Warns when a time without a zone is read as UTC in a Spark session that has another zone.

Spark's own `from_json` and casts use the session's zone, so a ported job would otherwise shift its times in silence.
"""

import re
import time
from collections.abc import Sequence
from typing import Final

from exactlog.pipeline.worker_warnings import current_task, warn_once_from_worker

SESSION_ZONE: Final = "spark.sql.session.timeZone"

_UTC: Final = re.compile(r"(Etc/)?(UTC|UCT|UT|GMT0?|Z|Zulu|Universal|Greenwich)?([-+][0:]+)?")


def zone_warning(zone: str, options: Sequence[str] = ()) -> str | None:
    """Return the warning about these options, or without any about values. Return None if the zone is UTC."""
    if _UTC.fullmatch(zone):
        return None
    if options:
        return (
            f"the time in {' and '.join(options)} has no zone and is read as UTC, although the session's time zone is "
            f"{zone}; end it with Z or with an offset such as +02:00"
        )
    return (
        f"times without a zone are read as UTC, although the session's time zone is {zone}; name their zone with "
        "timeZone, time_zone= or --time-zone, or read them as TIMESTAMP_NTZ"
    )


def warn_of_zoneless_values() -> None:
    """Warn if this is a Spark task of a session that is not in UTC."""
    _warn_in_task(())


def warn_of_zoneless_options(names: Sequence[str]) -> None:
    """Warn about these options, if there are any and this is a Spark task of a session that is not in UTC."""
    if names:
        _warn_in_task(names)


def _warn_in_task(options: Sequence[str]) -> None:
    task = current_task()
    if task is None:
        return
    # Spark passes only the settings that were set. The default is the zone of the machine.
    zone = task.getLocalProperty(SESSION_ZONE) or time.tzname[time.daylight]
    if warning := zone_warning(zone, options):
        warn_once_from_worker(warning)
