"""Warns of arguments that are often a mistake, but that a correct program can pass too. They keep their meaning."""

import logging
from collections.abc import Iterable
from datetime import UTC
from typing import Final

from msgspec import Struct

from exactlog.client.arguments import check_number
from exactlog.core.model.arguments import is_unordered
from exactlog.core.model.time_units import reason_time_is_implausible
from exactlog.core.text.quantities import zoneless_time

_logger = logging.getLogger(__name__)

_warned: Final[set[str]] = set()
"""The names of the arguments that this process has warned of. A call in a loop must not fill the log."""


def warn_of_lost_order(name: str, values: object) -> None:
    if is_unordered(values):
        _warn_once(name, "is a set, so its items are written in any order; pass a list")


def warn_of_other_unit(name: str, times_ms: Iterable[int]) -> None:
    """Warn of a time in another unit. It is the right one to search for if the records' timestamps have that unit."""
    for time_ms in set(times_ms):
        if (reason := reason_time_is_implausible(int(check_number(f"each of {name}", time_ms)))) is not None:
            _warn_once(name, f"has the time {time_ms}, which {reason}")


def warn_of_missing_zones(**times: object) -> None:
    """Warn of each time without a zone, which is read as UTC, if it would be another moment in this machine's zone."""
    for name, given in times.items():
        if (time := zoneless_time(str(given))) is None:
            continue
        try:
            local = time.astimezone()
        except OverflowError, ValueError:  # A bound such as datetime.min selects the same records in every zone.
            continue
        if local.utcoffset():
            advice = f"pass {local.isoformat()} for this machine's zone, or {time.replace(tzinfo=UTC).isoformat()}"
            _warn_once(name, f"{given} has no time zone, so it is read as UTC; {advice}")


def check_limits(settings: Struct, *, optional: Iterable[str] = ()) -> None:
    """Raise `TypeError` if a duration or limit is not a number, and warn if it is negative.

    Args:
        optional: the fields that may be None.
    """
    for name in settings.__struct_fields__:
        value = getattr(settings, name)
        if not name.endswith(("_ms", "_max")) or (value is None and name in optional):
            continue
        if check_number(name, value) < 0:
            _warn_once(f"{type(settings).__name__}.{name}", f"is {value}, which does not mean unlimited here")


def _warn_once(name: str, problem: str) -> None:
    if name not in _warned:
        _warned.add(name)
        _logger.warning("%s %s", name, problem)
