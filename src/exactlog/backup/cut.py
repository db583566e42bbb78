"""A cut: the committed state of a whole broker at one moment, as names and sizes.

A group commit is applied to all of its partitions in one callback of the event loop, so any other callback sees a state
that a crash could have left. Committed bytes never change, so a thread can copy them afterwards.

The transaction coordinator's log is not part of a cut. A restored broker must forget all transactional ids, or a
producer that outlives the restore could commit the second half of a transaction whose first half is lost. The cut only
notes the transactions that are committed and still lack a marker.
"""

import logging
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import TypeAlias
from uuid import UUID

from msgspec import Struct

from exactlog.core.backup.backup_format import StoredTopic, TailRange
from exactlog.core.deltalog.commit_times import TimedRange, resolve_times
from exactlog.core.deltalog.log_path import parse_partition_directory_name
from exactlog.core.deltalog.table_state import TableState
from exactlog.core.deltalog.wrong_times import Doubt, TimeRange
from exactlog.core.log.producer_state import KnownProducers
from exactlog.core.model.ids import TopicPartition
from exactlog.core.record.record_format import decode_records
from exactlog.core.transaction.entry import TransactionEntry
from exactlog.core.transaction.states import PREPARE_COMMIT
from exactlog.core.transaction.transaction_record import decode_record
from exactlog.core.transaction.transaction_table import TransactionTable
from exactlog.storage.fs.filesystem import Filesystem
from exactlog.storage.segments.segment import Segment
from exactlog.storage.settings import FlushMode, recorded_flush_mode

_logger = logging.getLogger(__name__)

Progress: TypeAlias = Callable[[int, int], None]
"""Receives the amount of finished work and the total."""


class PartitionCut(Struct, frozen=True, kw_only=True):
    """One partition's state. Equal values need the same files.

    Attributes:
        checkpoint: the version of the newest durable checkpoint, if there is one.
        segments: the committed size of each segment, by name.
        removed: segments that have left the table, but that recovery from `checkpoint` still reads.
    """

    topic_partition: TopicPartition
    topic_id: UUID
    directory: str
    version: int
    chain_crc: str
    end_offset: int
    is_synced: bool
    checkpoint: int | None
    segments: Mapping[str, int]
    removed: tuple[str, ...]
    tail: tuple[TailRange, ...]
    times: tuple[TimedRange, ...]


class Cut(Struct, frozen=True, kw_only=True):
    """The state of a broker.

    Attributes:
        committing: see `find_committing`.
        is_intact: whether a partition's directory still belongs to it. Call it after reading the files, because a
            topic can be deleted and created again under the same name.
        wrong_times, test_clock: see `Manifest`.
    """

    time_ms: int
    leader_epoch: int
    topics: tuple[StoredTopic, ...]
    partitions: tuple[PartitionCut, ...]
    committing: Mapping[TopicPartition, Mapping[int, int]]
    is_intact: Callable[[TopicPartition], bool]
    wrong_times: tuple[TimeRange, ...] = ()
    test_clock: bool = False
    doubt: Doubt | None = None


class CutOutdatedError(Exception):
    """A file of the cut was deleted before it was copied. A newer cut does not need it."""


def cut_partition(
    directory: str,
    table: TableState,
    segments: Sequence[Segment],
    *,
    checkpoint: int | None,
    removed: Iterable[str],
    times: Iterable[TimedRange],
) -> PartitionCut:
    """Note a partition's state, given its published table and its committed segments."""
    metadata = table.metadata
    assert metadata is not None, "an open partition has version 0"
    published = {entry.name: entry.size for entry in table.segments}
    sizes = {segment.name: segment.size for segment in segments}
    starts = ((name, published.get(name, 0), size) for name, size in sizes.items())
    end_offset = segments[-1].next_offset if segments else table.next_offset
    return PartitionCut(
        topic_partition=TopicPartition(metadata.topic, metadata.partition),
        topic_id=metadata.topic_id,
        directory=directory,
        version=table.version,
        chain_crc=table.chain_crc,
        end_offset=end_offset,
        is_synced=recorded_flush_mode(metadata) is FlushMode.COMMIT,
        checkpoint=checkpoint,
        segments=sizes,
        removed=tuple(removed),
        tail=tuple(TailRange(name, start, end) for name, start, end in starts if start < end),
        times=tuple(resolve_times(times, table.next_offset, end_offset)),
    )


def read_transactions(segments: Sequence[Segment], *, start_offset: int) -> Iterable[TransactionEntry]:
    """Replay a partition of the transaction coordinator, for a cut while no coordinator runs."""
    table = TransactionTable()
    for segment in segments:
        for position, header in segment.headers_from(0):
            for record in decode_records(segment.read_batch(position, header)):
                if record.key is not None and record.offset >= start_offset:
                    table.replay(decode_record(record.key, record.value))
    return table.entries()


def find_committing(
    entries: Iterable[TransactionEntry], producers: Mapping[TopicPartition, KnownProducers]
) -> dict[TopicPartition, dict[int, int]]:
    """Return, for each partition, the producers whose committed transaction is still open there, and its time."""
    found: dict[TopicPartition, dict[int, int]] = {}
    for entry in entries:
        for topic_partition in entry.partitions if entry.state is PREPARE_COMMIT else ():
            known = producers.get(topic_partition)
            producer = None if known is None else known.get(entry.producer_id)
            if producer is None or producer.txn_start_offset is None:
                continue
            if entry.ends(topic_partition, producer.producer_epoch):
                found.setdefault(topic_partition, {})[entry.producer_id] = entry.last_update_ms
    return found


def warn_of_other_tables(filesystem: Filesystem, root: str, topics: Collection[str]) -> None:
    """Warn about the tables in a data directory that belong to none of its topics, such as those of `exactlog.log`."""
    for name in filesystem.list_names(root):
        parsed = parse_partition_directory_name(name)
        if parsed is not None and parsed.topic is not None and parsed.topic not in topics:
            _logger.warning("%s/%s is not backed up, because the broker has no such topic", root, name)
