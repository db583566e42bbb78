"""Finds the event journal topics of a log, and checks that a store can resume from its position in them."""

import logging
from collections import Counter
from collections.abc import AsyncIterator, Collection, Iterable, Mapping, Sequence
from contextlib import closing
from typing import TYPE_CHECKING

from msgspec import Struct
from msgspec.structs import replace

from exactlog.core.journal.errors import COPY_HINT, Repartitioned
from exactlog.core.journal.read_plan import OffsetRange, head_lost
from exactlog.core.log.positions import PartitionHistory
from exactlog.core.model.ids import TopicPartition
from exactlog.core.record.record_format import Record
from exactlog.journal.log.store_positions import StorePositions
from exactlog.pipeline.errors import CHECKS
from exactlog.pipeline.event_journal.checkpoint import START_AGAIN, OtherQueryError, TopicIdentity
from exactlog.pipeline.event_journal.store_cache import OpenedStore
from exactlog.pipeline.event_journal.tasks import COLUMNS, records_of
from exactlog.pipeline.read.arrow_rows import read_rows
from exactlog.pipeline.read.broker_source import BrokerSource
from exactlog.pipeline.read.path_source import PathSource
from exactlog.pipeline.read.read_options import ReadOptions
from exactlog.pipeline.read.source import Extent, Slice
from exactlog.pipeline.read.source_factory import open_source
from exactlog.pipeline.read.stream_offsets import OtherLogError
from exactlog.pipeline.read.unlisted_topics import UnlistedTopics
from exactlog.pipeline.schema import COLUMNS as LOG_COLUMNS
from exactlog.pipeline.schema import arrow_schema

if TYPE_CHECKING:
    import pyarrow as pa

_log = logging.getLogger("exactlog.pipeline")


class LogState(Struct, frozen=True):
    """The extents, topic identities and histories from one poll of a log."""

    extents: Mapping[TopicPartition, Extent]
    topics: Mapping[str, TopicIdentity]
    histories: Mapping[TopicPartition, PartitionHistory]

    def histories_of(self, topic: str) -> dict[int, PartitionHistory]:
        """Return the histories of one topic, by partition number."""
        return {name.partition: history for name, history in self.histories.items() if name.topic == topic}


class JournalTopics:
    """The replicated topics of a log. Only one thread may use it at a time.

    Args:
        options: the read options, which may name the topics.
        prefixes: the prefixes of the topic names. With no prefixes and no names, all except internal topics match.
    """

    def __init__(self, options: ReadOptions, prefixes: Collection[str] = ()) -> None:
        self._options = options
        self._prefixes = CHECKS.names("topic_prefixes", prefixes) or ("",)
        self._source: BrokerSource | PathSource | None = None
        self._unlisted = UnlistedTopics(_log.warning)

    def found(self) -> list[str]:
        """List the existing topics that should be replicated. Raises `NotFoundError`."""
        with closing(open_source(self._options, COLUMNS)) as source:
            names = {topic_partition.topic for topic_partition in source.extents()}
        return sorted(name for name in names if name.startswith(self._prefixes))

    def warn_of_hidden(self, opened: OpenedStore, found: Collection[str]) -> None:
        """Name the store's topics that should be replicated, and that are missing from `found` but not deleted."""
        self._unlisted.note_listed(found)
        topic_ids = {
            name: opened.loop.wait(StorePositions.read(opened.store, name)).topic_id
            for name in opened.loop.wait(opened.store.topics()).difference(found)
            if name.startswith(self._prefixes) and self._options.selects_topic(name)
        }
        with closing(open_source(self._options, COLUMNS)) as source:
            self._unlisted.warn_of_hidden(source, topic_ids, effect="it is not replicated")

    def narrow(self, names: Sequence[str]) -> None:
        """Set the topics for later polls."""
        self.close()
        self._source = open_source(replace(self._options, topics=tuple(names)), COLUMNS)

    def poll(self) -> LogState:
        """Poll the topics that `narrow` set."""
        assert self._source is not None, "narrow was called first"
        extents = self._source.extents()
        counts = Counter(topic_partition.topic for topic_partition in extents)
        ids = self._source.topic_ids
        histories = self._source.histories(extents)
        # For the checks, an extent starts where no action is missing. Deleted markers are no loss, but compaction is.
        complete = {name: replace(each, start_offset=histories[name].intact_from) for name, each in extents.items()}
        return LogState(complete, {name: TopicIdentity(ids.get(name), n) for name, n in counts.items()}, histories)

    def close(self) -> None:
        if self._source is not None:
            self._source.close()
            self._source = None


class DirectoryLog:
    """Reads a data directory for a replicator that has to fill a gap between the store and the checkpoint."""

    def __init__(self, options: ReadOptions) -> None:
        self._source = open_source(options, COLUMNS)

    async def start(self, topic_partition: TopicPartition) -> int:
        self._source.extents()
        return self._source.histories([topic_partition])[topic_partition].intact_from

    async def records(self, topic_partition: TopicPartition, offsets: OffsetRange) -> AsyncIterator[Record]:
        extent, start = self._source.extents()[topic_partition], offsets.start
        if start >= await self.start(topic_partition):  # skips deleted markers
            start = min(max(start, extent.start_offset), offsets.end)
        piece = Slice(*topic_partition, start, offsets.end, version=extent.version)
        for batch in read_rows(self._source, [piece], _schema()):
            for record in records_of(batch):
                yield record

    def close(self) -> None:
        self._source.close()


def check_positions(
    extents: Mapping[TopicPartition, Extent],
    *,
    positions: Mapping[TopicPartition, int],
    pointers: Mapping[TopicPartition, int | None],
    names: Iterable[str],
) -> None:
    """Verify that a store and a checkpoint can resume in a log.

    Args:
        extents: the log's readable ranges.
        positions: the checkpoint's next offsets.
        pointers: the store's last replicated offsets.
        names: the replicated topics.

    Raises:
        HeadLost: retention deleted records that were not replicated.
        OtherLogError: the log ends before the replicated offset.
        Repartitioned: a partition no longer exists.
        OtherQueryError: the checkpoint is before the log start, although the store has advanced past it.
    """
    wanted = set(names)
    for topic_partition in sorted(positions.keys() | pointers.keys() | extents.keys()):
        if topic_partition.topic not in wanted:
            continue
        extent, pointer = extents.get(topic_partition), pointers.get(topic_partition)
        next_offset = 0 if pointer is None else pointer + 1
        position = positions.get(topic_partition)
        if extent is None:
            raise Repartitioned(
                f"{topic_partition} was replicated, but no longer exists",
                hint=COPY_HINT,
            )
        if max(next_offset, position or 0) > extent.end_offset:
            raise OtherLogError(
                f"{topic_partition} was replicated up to offset {max(next_offset, position or 0) - 1}, but ends "
                f"before offset {extent.end_offset}: it was deleted and recreated, or belongs to another log",
                hint="replicate it into another store, or under another name, with a new checkpoint",
            )
        if next_offset < extent.start_offset:
            raise head_lost(topic_partition, next_offset, extent.start_offset)
        if position is not None and position < extent.start_offset:
            raise OtherQueryError(
                f"the checkpoint is at offset {position} of {topic_partition}, which the store has but the log has "
                "deleted",
                hint=START_AGAIN,
            )


def columns_ddl() -> str:
    """Return the Spark DDL of `COLUMNS` alone, because reading other columns would cost more."""
    types = {column.name: column.spark_type for column in LOG_COLUMNS}
    return ", ".join(f"`{name}` {types[name]}" for name in COLUMNS)


def _schema() -> "pa.Schema":
    from pyspark.sql.types import StructType  # noqa: PLC0415  optional dependency

    schema = StructType.fromDDL(columns_ddl())
    assert isinstance(schema, StructType), "of several columns"
    return arrow_schema(schema)
