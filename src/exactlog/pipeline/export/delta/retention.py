"""Reads the properties with which a Delta table's owner keeps history.

Spark accepts many spellings of a duration, and delta-rs only `interval N UNIT`. For any other, delta-rs silently takes
its default or the first term. Its cleanup then deletes commits too early. Its checkpoints forget replaced files too
early, after which any program's VACUUM deletes them. So the export stores the same duration in the spelling that both
read, and until then it neither writes a checkpoint nor deletes history.
"""

import math
import re
from collections.abc import Mapping
from fractions import Fraction
from typing import Final

FILE_RETENTION: Final = "delta.deletedFileRetentionDuration"
LOG_RETENTION: Final = "delta.logRetentionDuration"
CHECKPOINT_RETENTION: Final = "delta.checkpointRetentionDuration"

_DAY_S: Final = 86_400
_DEFAULTS_S: Final = {FILE_RETENTION: 7 * _DAY_S, LOG_RETENTION: 30 * _DAY_S, CHECKPOINT_RETENTION: 0}
_WHOLE_UNITS_S: Final = {"day": _DAY_S, "hour": 3600, "minute": 60, "second": 1}
_UNITS_S: Final[dict[str, int | Fraction]] = {
    "week": 7 * _DAY_S,
    **_WHOLE_UNITS_S,
    "millisecond": Fraction(1, 10**3),
    "microsecond": Fraction(1, 10**6),
}
_TERM: Final = re.compile(r"([-+]?) ?([0-9]+\.?[0-9]*|\.[0-9]+) ([a-z]+?)s? ")
_COMMON_SPELLING: Final = re.compile(rf"interval [0-9]+ (?:{'|'.join(_UNITS_S)})s?")


class Retention:
    """The retention of one snapshot. A duration that cannot be read is infinite.

    Attributes:
        is_stated: whether the table states how long it keeps replaced files, as each new table does.
        cleans_log: whether commits and checkpoints may be deleted at all.
        unreadable: the properties that are not durations, with their values.
        respelled: the properties that delta-rs would misread, with equal values that it reads.
    """

    def __init__(self, settings: Mapping[str, str]) -> None:
        stated = {name: duration_s(settings[name]) for name in _DEFAULTS_S if name in settings}
        seconds = _DEFAULTS_S | {name: math.inf if each is None else each for name, each in stated.items()}
        self.files_s: float = seconds[FILE_RETENTION]
        self.log_s: float = seconds[LOG_RETENTION]
        self.checkpoints_s: float = seconds[CHECKPOINT_RETENTION]
        self.is_stated = FILE_RETENTION in stated
        self.cleans_log = settings.get("delta.enableExpiredLogCleanup", "true").lower() == "true"
        self.unreadable = {name: settings[name] for name, each in stated.items() if each is None}
        self.respelled = {
            name: _spelled(each)
            for name in (FILE_RETENTION, LOG_RETENTION)
            if (each := stated.get(name)) is not None and not _COMMON_SPELLING.fullmatch(settings[name])
        }

    @property
    def allows_checkpoints(self) -> bool:
        return FILE_RETENTION not in self.unreadable | self.respelled

    @property
    def allows_deletion(self) -> bool:
        return not (self.unreadable or self.respelled)


def duration_s(text: str) -> int | None:
    """Parse an interval of Spark and round it up. Return None if Delta rejects it, as it does months and years."""
    terms = "".join(f"{word} " for word in text.lower().split()).removeprefix("interval ")
    if not terms or _TERM.sub("", terms):
        return None
    total = Fraction()
    for sign, digits, unit in _TERM.findall(terms):
        count = Fraction(sign + digits)
        if unit in _UNITS_S:
            total += count * _UNITS_S[unit]
        elif count or unit not in {"month", "year"}:
            return None
    return None if total < 0 else math.ceil(total)


def _spelled(seconds: int) -> str:
    unit = next(unit for unit, size in _WHOLE_UNITS_S.items() if seconds % size == 0)
    return f"interval {seconds // _WHOLE_UNITS_S[unit]} {unit}s"
