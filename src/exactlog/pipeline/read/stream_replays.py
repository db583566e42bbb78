"""Detects a query with `availableNow` that has ended before the end of the log.

Before Spark 4.2, that trigger runs only one micro-batch of a Python source. After a failed run, this is the replay of
the failed batch, so the records that have arrived since then need a second query.
"""

from typing import TYPE_CHECKING

from exactlog.pipeline.capabilities import has_admission_control

if TYPE_CHECKING:
    from pyspark.sql.streaming.query import StreamingQuery


def has_only_replayed(query: "StreamingQuery") -> bool:
    """Return whether a finished query ran a batch of an earlier run, and did not check for newer records."""
    if has_admission_control() or (progress := query.lastProgress) is None:
        return False
    steps = progress["durationMs"]
    return "addBatch" in steps and "walCommit" not in steps  # `walCommit` stores the offsets of a new batch.
