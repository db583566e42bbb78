"""An export's positions in the log: where each partition resumes, and what each commit must record.

A target stores progress by topic id. To notice that a name now belongs to another topic, each commit also stores
the id under the name, as the progress of the key `("name:TOPIC", -1)`. The first such commit also records where the
topic's partitions began, so from then on a partition without progress is one that began at offset 0.
"""

import logging
from collections.abc import Callable, Collection, Mapping
from typing import Final
from uuid import UUID

from msgspec.structs import replace

from exactlog.core.log.positions import (
    ChangeKind,
    LogChange,
    PartitionHistory,
    ReadPosition,
    check_tombstones,
)
from exactlog.core.model.ids import TopicPartition
from exactlog.pipeline.export.plan import ExportedUpTo, LogPart, find_change, rejection, remaining_part
from exactlog.pipeline.export.value_options import require_earlier_options
from exactlog.pipeline.read.lost_records import LostRange
from exactlog.pipeline.read.source import Extent

_log = logging.getLogger("exactlog.pipeline")

Key = tuple[str, int]
"""A topic id and a partition number."""

_NAME_PARTITION: Final = -1


class ExportPositions:
    """The positions of one run.

    Args:
        exported: returns the target's progress for a topic id and partition.
        is_newest: whether the current log is read, rather than a past version.
        accepted_losses: the codes of the errors after which the export continues.
        option_bits: the value options of the run (see `value_options`), or None if it keeps values as bytes.

    Attributes:
        stored: the offset of each key as this run last saw it in the target, or None.
        pending: the progress that the next commit must record even if it adds no rows of those partitions.
        lost: the accepted losses.
    """

    def __init__(
        self,
        exported: Callable[[str, int], ExportedUpTo | None],
        *,
        is_newest: bool,
        accepted_losses: Collection[str],
        option_bits: int | None = None,
    ) -> None:
        self.stored: dict[Key, int | None] = {}
        self.pending: dict[Key, ExportedUpTo] = {}
        self.lost: dict[tuple[str, int, int, str], LostRange] = {}
        self._exported = exported
        self._is_newest = is_newest
        self._accepted_losses = accepted_losses
        self._option_bits = option_bits
        self._began: dict[Key, ExportedUpTo] = {}  # Where this run began the partitions that have no progress.
        self._names: dict[str, tuple[Key, ExportedUpTo]] = {}
        self._planned: dict[TopicPartition, tuple[Key, ReadPosition, PartitionHistory, int]] = {}

    def plan(
        self,
        extents: Mapping[TopicPartition, Extent],
        histories: Mapping[TopicPartition, PartitionHistory],
        topic_ids: Mapping[str, str],
    ) -> list[LogPart]:
        """Return the ranges that remain to be exported. Raises `SchemaDiffersError`, or as `remaining_part`."""
        self.pending, self._planned = {}, {}
        names = sorted({topic_partition.topic for topic_partition in extents} & topic_ids.keys())
        for topic in {topic_partition.topic for topic_partition in extents}:
            self._check_options(topic)
        known = {name for name in names if self._is_known(name, topic_ids[name])}
        parts = []
        for name, extent in extents.items():
            key = (topic_ids.get(name.topic, name.topic), name.partition)
            parts.append(self._plan_partition(name, key, extent, histories[name], is_known=name.topic in known))
        return [part for part in parts if part is not None]

    def after(self, reached: Mapping[TopicPartition, ExportedUpTo]) -> dict[Key, ExportedUpTo]:
        """Complete the offsets and versions that a wave has reached."""
        progress = {}
        for topic_partition, upto in reached.items():
            key, position, history, stable_end = self._planned[topic_partition]
            progress[key] = ExportedUpTo.of(history.advance(position, upto.offset, stable_end=stable_end), upto.version)
            if topic_partition.topic in self._names:  # Repeated, so that it never depends on an expired version.
                progress.update([self._names[topic_partition.topic]])
            if self._option_bits is not None:
                progress[_options_key(topic_partition.topic)] = ExportedUpTo(self._option_bits)
        return progress

    def committed(self, progress: Mapping[Key, ExportedUpTo]) -> None:
        """Note a commit, which included `pending`."""
        self.stored |= {key: upto.offset for key, upto in progress.items()}
        self.pending = {}

    def check_tombstones(
        self,
        topic_partitions: Collection[TopicPartition],
        histories: Callable[[Collection[TopicPartition]], Mapping[TopicPartition, PartitionHistory]],
    ) -> None:
        """Raise `RecordsLostError` if compaction removed tombstones while a wave was reading them."""
        if "records-lost" in self._accepted_losses:
            return
        for topic_partition, history in histories(topic_partitions).items():
            key, position, _, _ = self._planned[topic_partition]
            change = check_tombstones(replace(position, offset=self.stored[key] or position.offset), history)
            if change is not None:
                raise rejection(f"{_named(topic_partition)} was being exported", change)

    def accept(self, lost: LostRange, description: str) -> None:
        """Log and list an accepted loss. A pass that is planned again can find the same one, or a longer one."""
        key = (lost.topic, lost.partition, lost.from_offset, lost.kind)
        if self.lost.get(key) != lost:
            self.lost[key] = lost
            _log.warning("data loss: %s", description)

    def _read(self, key: Key) -> ExportedUpTo | None:
        done = self._exported(*key)
        self.stored[key] = None if done is None else done.offset
        return done

    def _check_options(self, topic: str) -> None:
        if self._option_bits is not None and (stored := self._read(_options_key(topic))) is not None:
            require_earlier_options(topic, stored=stored.offset, bits=self._option_bits)

    def _is_known(self, topic: str, topic_id: str) -> bool:
        """Return whether the target has recorded this topic, and otherwise have the next commit record it."""
        key, number = (f"name:{topic}", _NAME_PARTITION), UUID(topic_id).int % 2**63
        recorded, self._names[topic] = self._read(key), (key, ExportedUpTo(number))
        if recorded is not None and recorded.offset == number:
            return True
        if recorded is not None:
            reason = "it has been deleted and recreated, or belongs to another log"
            if "log-replaced" not in self._accepted_losses:
                raise rejection(
                    f"topic {topic} was exported before", LogChange(ChangeKind.RECREATED, reason, ReadPosition(0))
                )
            self.accept(LostRange(topic, _NAME_PARTITION, 0, 0, ChangeKind.RECREATED.value), f"topic {topic}: {reason}")
        self.pending[key] = ExportedUpTo(number)
        return False

    def _plan_partition(
        self, topic_partition: TopicPartition, key: Key, extent: Extent, history: PartitionHistory, *, is_known: bool
    ) -> LogPart | None:
        done = self._read(key)
        if done is None:
            first = history.begin(0 if is_known else extent.start_offset)
            done = self._began.setdefault(key, ExportedUpTo.of(first))
            if done.offset > 0:
                self.pending[key] = done
        part = remaining_part(
            topic_partition,
            key[0],
            extent,
            done,
            is_newest=self._is_newest,
            accepted_losses=self._accepted_losses,
            history=history,
        )
        position = done.position
        if (change := find_change(extent, done, history, is_newest=self._is_newest)) is not None:
            self._report(topic_partition, done, change, history)
            position, self.pending[key] = change.resume, ExportedUpTo.of(change.resume, extent.version)
        self._planned[topic_partition] = key, position, history, extent.end_offset
        return part

    def _report(
        self, topic_partition: TopicPartition, done: ExportedUpTo, change: LogChange, history: PartitionHistory
    ) -> None:
        start, end = done.offset, change.resume.offset
        if change.kind is ChangeKind.TOMBSTONES_REMOVED:
            end = history.removed_tombstones_end
        elif change.kind.is_other_log:
            start, end = end, done.position.end
        lost = LostRange(*topic_partition, start, end, change.kind.value)
        self.accept(lost, f"{_named(topic_partition)}: {change.reason}")


def _options_key(topic: str) -> Key:
    return f"options:{topic}", _NAME_PARTITION


def _named(topic_partition: TopicPartition) -> str:
    return f"topic {topic_partition.topic}, partition {topic_partition.partition}"
