"""Deletes the data files of a Delta table that are no longer needed."""

import math
import re
import time
from functools import partial
from typing import Final

from exactlog.pipeline.export.delta.log import DeltaLog
from exactlog.pipeline.export.table.rewrite import CHANGE_FOLDER

_UNLISTED_HOURS_MIN: Final = 24
"""The age at which a file that the log does not name cannot belong to a commit in progress. Most replaced files are
deleted in this way, because a checkpoint forgets them as soon as their retention ends."""
_HOUR_S: Final = 3600


def vacuum(log: DeltaLog) -> None:
    """Delete the data files that were removed before the retention period, and old files of killed runs.

    Delta's own vacuum would also delete any other old file under the table's directory, such as those of a table in a
    subdirectory. With a short retention, it would delete the files that a concurrent run is about to commit.
    """
    kept_s = log.retention().files_s
    if kept_s >= time.time():  # No file is that old, and delta-rs cannot compute every such date.
        return
    # delta-rs takes only whole hours, and without them it reads the setting itself.
    hours = None if kept_s < _HOUR_S else math.ceil(kept_s / _HOUR_S)
    find = partial(log.table.vacuum, dry_run=True, enforce_retention_duration=False)
    with log.location.errors("list"):
        unused = {*find(hours), *find(max(hours or 0, _UNLISTED_HOURS_MIN), full=True)}
    depth = len(log.table.metadata().partition_columns)
    data_file = re.compile(rf"(?:{CHANGE_FOLDER}/)?(?:[^/=]+=[^/]*/){{{depth}}}part-[^/]*\.parquet")
    log.location.delete_files(filter(data_file.fullmatch, unused - {file.path for file in log.files()}))
