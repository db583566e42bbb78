"""Paces the commits of a following export that was given no interval.

Each commit adds metadata that stays for the table's history, however few rows it has. A token bucket therefore limits
the lasting rate, but lets a new or rested export commit at every pass.

In an upsert, one changed row rewrites its whole file, and the old file stays too. Scattered updates therefore cost
nearly a copy of the table for each commit. A longer pause lets more updates share that copy.
"""

import math
from typing import Final

from exactlog.pipeline.export.table.target import MergeOutcome

PAUSE_S_MAX: Final = 300.0
_TABLE_BYTES_MIN: Final = 10_000_000
"""A smaller table counts as this size, so that it stays fresh while its copies cost little."""
_TOKEN_S: Final = 60.0
_TOKENS_MAX: Final = 40


class CommitBudget:
    """The token bucket of one table.

    Attributes:
        available_at: the time from which it has a token.
    """

    def __init__(self) -> None:
        self.available_at = -math.inf

    def spend(self, now: float) -> None:
        """Take a token for a pass that began at this time."""
        self.available_at = max(self.available_at, now - (_TOKENS_MAX - 1) * _TOKEN_S) + _TOKEN_S


def pause_after(merge: MergeOutcome) -> float:
    """Return the pause with which merges replace at most one table's size in `PAUSE_S_MAX`."""
    return PAUSE_S_MAX * merge.replaced_bytes / max(merge.table_bytes, _TABLE_BYTES_MIN)
