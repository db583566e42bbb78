"""When the broker committed a record.

The span is the millisecond of its group commit. Releases up to 0.2.0 did not store that, so their records have the span
between two versions. Two records of different partitions have a known order only if their spans do not overlap.
"""

from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from exactlog.core.model.ids import TopicPartition


class CommitSpan(NamedTuple):
    """A record was accepted after `after_ms`, and at `until_ms` at the latest. Both are on the broker's clock."""

    after_ms: int
    until_ms: int


UNKNOWN_SPAN: Final = CommitSpan(-(2**63), 2**63 - 1)

type SpanLookup = Callable[[TopicPartition, Sequence[int]], Sequence[CommitSpan]]
"""Returns the span of each offset of a partition. Ascending offsets are the fastest."""
