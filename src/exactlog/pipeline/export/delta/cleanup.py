"""Deletes the data files of a Delta table that are no longer needed."""

import math
import re
from functools import partial
from typing import Final

from exactlog.pipeline.export.delta.log import RETENTION, DeltaLog
from exactlog.pipeline.export.table.rewrite import CHANGE_FOLDER

RETENTION_S_DEFAULT: Final = 7 * 24 * 3600
"""Delta's default for `delta.deletedFileRetentionDuration`."""

_UNLISTED_HOURS_MIN: Final = 24
"""The age at which a file that the log does not name cannot belong to a commit in progress. Most replaced files are
deleted in this way, because a checkpoint forgets them as soon as their retention ends."""
_INTERVAL: Final = re.compile(r"(?:interval\s+)?(\d+)\s+(second|minute|hour|day|week)s?")
_SECONDS: Final = {"second": 1, "minute": 60, "hour": 3600, "day": 86_400, "week": 604_800}


def has_retention(log: DeltaLog) -> bool:
    """Return whether the table states its retention, as each new table does."""
    return RETENTION in log.table.metadata().configuration


def retention_s(log: DeltaLog) -> int:
    """Return how long the table keeps the files of its earlier versions. An unknown notation counts as a century."""
    text = log.table.metadata().configuration.get(RETENTION)
    if text is None:
        return RETENTION_S_DEFAULT
    match = _INTERVAL.fullmatch(text.strip().lower())
    return 36_500 * _SECONDS["day"] if match is None else int(match[1]) * _SECONDS[match[2]]


def vacuum(log: DeltaLog) -> None:
    """Delete the data files that were removed before the retention period, and old files of killed runs.

    Delta's own vacuum would also delete any other old file under the table's directory, such as those of a table in a
    subdirectory. With a short retention, it would delete the files that a concurrent run is about to commit.
    """
    kept_s = retention_s(log)
    # delta-rs takes only whole hours, and without them it falls back to a week if it cannot parse the setting.
    hours = None if kept_s < _SECONDS["hour"] else math.ceil(kept_s / _SECONDS["hour"])
    find = partial(log.table.vacuum, dry_run=True, enforce_retention_duration=False)
    with log.location.errors("list"):
        unused = {*find(hours), *find(max(hours or 0, _UNLISTED_HOURS_MIN), full=True)}
    depth = len(log.table.metadata().partition_columns)
    data_file = re.compile(rf"(?:{CHANGE_FOLDER}/)?(?:[^/=]+=[^/]*/){{{depth}}}part-[^/]*\.parquet")
    log.location.delete_files(filter(data_file.fullmatch, unused - {file.path for file in log.files()}))
