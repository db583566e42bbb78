"""The interface that Spark's readers need from a data directory or a broker.

Spark sends these values to its workers, so they hold only numbers and names, never open handles.
"""

from collections.abc import Collection, Iterator, Mapping
from typing import Protocol

from msgspec import Struct

from exactlog.core.log.cutoff import Cutoff
from exactlog.core.log.positions import PartitionHistory
from exactlog.core.model.ids import TopicPartition
from exactlog.core.record.batch_format import BatchHeader


class Extent(Struct, frozen=True):
    """The currently readable range of a partition, at the reader's isolation level.

    Attributes:
        start_offset: the log start offset.
        end_offset: exclusive. The last stable offset for read_committed, otherwise the high watermark.
        version: the delta version, or None for a broker. The range may also include records that have no version yet.
        size_bytes: the size of the range, for planning, or 0 if unknown.
        cutoff: set for a read as of a time. Its range continues past the transactions that were open then.
    """

    start_offset: int
    end_offset: int
    version: int | None = None
    size_bytes: int = 0
    cutoff: Cutoff | None = None

    @property
    def stable_offset(self) -> int:
        """The end for a reader that later resumes from it: the start of the oldest open transaction, if any."""
        return self.end_offset if self.cutoff is None else max(self.start_offset, self.cutoff.stable_offset)


class Slice(Struct, frozen=True):
    """A contiguous offset range of one partition, read by one task.

    Attributes:
        end_offset: exclusive.
        version: the delta version at which it is read. None means the newest, or a source without versions.
        first_row: the `row_seq` of its first row, or None if that column is not requested.
        size_bytes: its size, for planning.
        cutoff: that of its extent. If it is None, a read as of a time searches for it again.
        is_unwrapped: whether its rows are the events of journals, instead of its records.
        planned_end: the end of its partition, if a batch read of a broker's present records has planned it.
    """

    topic: str
    partition: int
    start_offset: int
    end_offset: int
    version: int | None = None
    first_row: int | None = None
    size_bytes: int = 0
    cutoff: Cutoff | None = None
    is_unwrapped: bool = False
    planned_end: int | None = None


class VisibleBatch(Struct, frozen=True):
    """A record batch, of which the reader sees the offsets from `start_offset` to before `end_offset`.

    Attributes:
        header: the stored header.
        records: the decompressed records. They may be empty bytes if no column needs them and the offsets have no gaps.
        delta_version: the version that added the batch, or None if unknown.
        origin_id: the writer that supplied a sequence for the append, otherwise the node. None if unknown.
    """

    header: BatchHeader
    records: bytes
    start_offset: int
    end_offset: int
    delta_version: int | None = None
    origin_id: str | None = None


class Source(Protocol):
    """A readable log. Its errors are `ExactlogError`s that name the topic, partition, offset and version."""

    def extents(self) -> Mapping[TopicPartition, Extent]:
        """List the readable range of each requested partition, including partitions created since the last call."""

    def histories(self, topic_partitions: Collection[TopicPartition]) -> Mapping[TopicPartition, PartitionHistory]:
        """Return the histories against which positions are checked. They are at least as new as the last extents."""

    def split(self, piece: Slice, *, bytes_max: int) -> list[Slice]:
        """Split a slice into consecutive slices of about `bytes_max` or less."""

    def count_rows(self, piece: Slice) -> int:
        """Count the rows of a slice, from batch headers alone if possible."""

    def batches(self, piece: Slice) -> Iterator[VisibleBatch]:
        """Yield the visible batches of a slice in offset order, decompressed and with verified checksums."""

    def close(self) -> None:
        """Release files and connections. The source cannot be used afterwards."""


def name_partition(partition: TopicPartition | Slice) -> str:
    """Name a partition for a message."""
    return f"topic {partition.topic}, partition {partition.partition}"
