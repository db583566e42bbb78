"""Finds the topics of event journals and WAL regions among those of a read."""

from collections.abc import Callable, Iterable, Iterator, Mapping
from itertools import islice
from typing import Final

from exactlog.core.journal.errors import HeadLost
from exactlog.core.log.positions import PartitionHistory
from exactlog.core.model.errors import DecodeError
from exactlog.core.model.ids import TopicPartition
from exactlog.core.record.record_format import Record
from exactlog.core.topic_kinds import SAMPLED_RECORDS, TopicKind, TopicSampler, kind_among, read_warning
from exactlog.pipeline.read.batch_records import visible_records
from exactlog.pipeline.read.corruption import damage_at
from exactlog.pipeline.read.lost_records import GuardedSource
from exactlog.pipeline.read.source import Extent, Slice, Source, VisibleBatch

STORE_HINT: Final = "Export the events from the journals' store with `exactlog pipeline export-journals`."


class RawReadCheck:
    """Warns once of each such topic that is read as a plain one."""

    def __init__(self, warn: Callable[[str], None]) -> None:
        self._warn = warn
        self._sampler = TopicSampler()

    def see(self, piece: Slice, batch: VisibleBatch) -> None:
        """Examine a batch that the reader has fetched."""
        if self._sampler.wants(piece.topic):
            self._sample(piece.topic, data_records(piece, batch))

    def probe(self, source: Source, pieces: Iterable[Slice]) -> None:
        """Fetch the first records of each new topic, for a driver that does not see the records of its tasks."""
        for piece in pieces:
            self._sample(piece.topic, _remaining_records(source, piece))

    def _sample(self, topic: str, records: Iterable[Record]) -> None:
        if (kind := self._sampler.sample(topic, records)) is not None:
            self._warn(read_warning(topic, kind))


def find_journals(
    source: Source, extents: Mapping[TopicPartition, Extent], warn: Callable[[str], None]
) -> dict[str, bool]:
    """Return whether each topic holds event journals. A topic that has never had a record is left out.

    A topic that has lost all its records may have been of either kind. Beside a topic of journals it gets only a
    warning, because it is usually a plain one whose records have expired.

    Raises:
        HeadLost: a topic of journals has lost records.
    """
    histories = source.histories(extents) if extents else {}
    found: dict[str, bool] = {}
    for name, extent in extents.items():
        if not found.get(name.topic):
            whole = Slice(*name, histories[name].start_offset, extent.end_offset, extent.version, cutoff=extent.cutoff)
            if records := list(islice(_remaining_records(source, whole), SAMPLED_RECORDS)):
                found[name.topic] = kind_among(name.topic, records) is TopicKind.JOURNAL
    has_journals = any(found.values())
    for name, history in histories.items():
        if found.get(name.topic, not has_journals):
            require_intact(name, history)
        elif history.intact_from and name.topic not in found:
            found[name.topic] = False
            warn(f"all records of topic {name.topic} were deleted; if it held event journals, their events are missing")
    return found


def require_intact(name: TopicPartition, history: PartitionHistory) -> None:
    """Raise `HeadLost` if a partition has lost a record, because that can change the outcome of every later append."""
    if history.intact_from:
        raise HeadLost(
            f"cannot unwrap the journals of topic {name.topic}: records before offset {history.intact_from} of "
            f"partition {name.partition} were deleted, and they decide which later appends took effect",
            hint=STORE_HINT,
        )


def data_records(piece: Slice, batch: VisibleBatch) -> Iterator[Record]:
    """Yield a batch's records, unless it is a marker or the source has omitted them. Raises `DamageError`."""
    if batch.records and not batch.header.is_control:
        try:
            yield from visible_records(batch)
        except DecodeError as error:
            raise damage_at(piece, batch.header.base_offset, error) from error


def _remaining_records(source: Source, piece: Slice) -> Iterator[Record]:
    """Yield a slice's records. Deleted ones are skipped, because the read that follows deals with them."""
    for batch in GuardedSource(source, fail_on_data_loss=False, report=lambda _: None).batches(piece):
        yield from data_records(piece, batch)
