"""Predicts from a stream's recent micro-batches whether its next one is small.

The size of a batch is known only after it has been computed, but its route must be chosen before. Every route writes
the same records in the same order, so a wrong prediction costs only time.
"""

from collections.abc import Sequence
from functools import lru_cache
from typing import Final

from exactlog.pipeline.write.batch_record import BatchId
from exactlog.pipeline.write.sink_transaction import TaskOutcome
from exactlog.pipeline.write.write_options import WriteOptions

SMALL_ROWS_MAX: Final = 10_000
SMALL_BYTES_MAX: Final = 4 * 1024 * 1024
"""One task writes this much in about the time that a few more Python tasks need to start."""
SMALL_BATCHES_MIN: Final = 10


class RecentBatches:
    """The history of one sink in one run of a stream."""

    def __init__(self) -> None:
        self.has_written = False
        self._small_in_a_row = 0

    def expects_small(self) -> bool:
        return self._small_in_a_row >= SMALL_BATCHES_MIN

    def add(self, outcomes: Sequence[TaskOutcome]) -> None:
        """Count a committed batch, given the outcomes of its writers."""
        row_count = sum(partition.count for outcome in outcomes for partition in outcome.written)
        size_bytes = sum(outcome.size_bytes for outcome in outcomes)
        is_small = row_count <= SMALL_ROWS_MAX and size_bytes <= SMALL_BYTES_MAX
        self._small_in_a_row = self._small_in_a_row + 1 if is_small else 0
        self.has_written = True


def recent_batches(options: WriteOptions, batch: BatchId) -> RecentBatches:
    """Return the history of the stream that writes this batch. A batch job always gets an empty one."""
    if not batch.is_streamed:
        return RecentBatches()
    # Spark Connect does not name the run, but it starts a process for each.
    return _of_sink(batch.run, options.bootstrap, options.txn_app_id, options.topic)


@lru_cache(maxsize=1024)
def _of_sink(*_identity: str | None) -> RecentBatches:
    return RecentBatches()
