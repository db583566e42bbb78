"""When the broker accepted a record, as far as the times of its partition's delta versions show.

A version is published some time after its records were accepted, so that time is known only as a span. Two records of
different partitions have a known order only if their spans do not overlap.
"""

from collections.abc import Callable, Sequence
from typing import Final, NamedTuple, TypeAlias

from exactlog.core.model.ids import TopicPartition


class CommitSpan(NamedTuple):
    """A record was accepted after `after_ms`, and at `until_ms` at the latest. Both are on the broker's clock."""

    after_ms: int
    until_ms: int


UNKNOWN_SPAN: Final = CommitSpan(-(2**63), 2**63 - 1)

SpanLookup: TypeAlias = Callable[[TopicPartition, Sequence[int]], Sequence[CommitSpan]]
"""Returns the span of each offset of a partition. Ascending offsets are the fastest."""
