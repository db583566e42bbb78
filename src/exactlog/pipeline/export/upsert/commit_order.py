"""Lets the tasks of a merge look up when the broker committed a record."""

from collections.abc import Mapping, Sequence
from contextlib import closing

from msgspec import Struct

from exactlog.core.log.commit_spans import UNKNOWN_SPAN, CommitSpan
from exactlog.core.model.ids import TopicPartition
from exactlog.pipeline.read.read_options import ReadOptions
from exactlog.pipeline.read.source_factory import open_source


class CommitOrder(Struct, frozen=True):
    """A picklable `SpanLookup`. It knows only the partitions that `partition_counts` includes."""

    options: ReadOptions
    partition_counts: Mapping[str, int]

    def __call__(self, name: TopicPartition, offsets: Sequence[int]) -> Sequence[CommitSpan]:
        if name.partition >= self.partition_counts.get(name.topic, 0):
            return [UNKNOWN_SPAN] * len(offsets)
        with closing(open_source(self.options)) as source:
            return source.commit_spans(name, offsets)
