"""Paces a following upsert by what its commits rewrite.

One changed row rewrites its whole file, and the old file stays for the table's history. Scattered updates therefore
cost nearly a copy of the table for each commit, however few they are. A longer pause lets more updates share that copy.
"""

from typing import Final

from exactlog.pipeline.export.table.target import MergeOutcome

PAUSE_S_MAX: Final = 300.0
_TABLE_BYTES_MIN: Final = 10_000_000
"""A smaller table counts as this size, so that it stays fresh while its copies cost little."""


def pause_after(merge: MergeOutcome) -> float:
    """Return the pause with which merges replace at most one table's size in `PAUSE_S_MAX`."""
    return PAUSE_S_MAX * merge.replaced_bytes / max(merge.table_bytes, _TABLE_BYTES_MIN)
