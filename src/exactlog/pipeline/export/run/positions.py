"""An export's positions in the log: where each partition resumes, and what each commit must record.

The table stores a position for each partition, in the same commit as the rows. The invariant is that the table has the
result of exactly the records before that position. An offset alone cannot keep it, because the log can change:

- A topic is deleted and created again. Positions are stored by topic id, so the new topic would seem never to have been
  exported, and its rows would join the old ones in silence. Each commit therefore also stores the id under the name.
- The log is restored from a backup, and new records reuse offsets that were exported. A position has the leader epoch
  of its last record, which the new records never have (see `core.log.positions`).
- Retention deletes the first records of a partition that has no position yet. That is normal before a topic's first
  export, and a loss after it. So the first commit of a topic records where each partition began, unless that is 0.
  From then on, a partition without a position must be read from offset 0.

`plan` checks for these changes before the tasks read. `check_read` checks again before the commit, because the log can
also change between the two.
"""

import logging
from collections.abc import Callable, Collection, Mapping
from typing import Final, NamedTuple

from msgspec.structs import replace

from exactlog.core.log.positions import (
    ChangeKind,
    LogChange,
    PartitionHistory,
    ReadPosition,
    check_continuity,
    check_tombstones,
)
from exactlog.core.model.ids import TopicPartition
from exactlog.pipeline.export.plan import (
    ExportedUpTo,
    Gap,
    LogPart,
    LogReplacedError,
    find_change,
    rejection,
    remaining_part,
)
from exactlog.pipeline.export.run.value_options import require_earlier_options
from exactlog.pipeline.export.state import ExportState, Key, short_topic_id
from exactlog.pipeline.read.lost_records import LostRange
from exactlog.pipeline.read.source import Extent, name_partition

_log = logging.getLogger("exactlog.pipeline")

_WHOLE_TOPIC: Final = -1


class OutdatedPlanError(LogReplacedError):
    """The log was replaced after a pass was planned. A new plan shows whether that affects the table."""


class _Planned(NamedTuple):
    """A partition as the last plan saw it: where its export resumes, and the last stable offset."""

    key: Key
    start: ReadPosition
    history: PartitionHistory
    stable_end: int

    def position_at(self, offset: int) -> ReadPosition:
        return self.history.advance(self.start, offset, stable_end=self.stable_end)


class ExportPositions:
    """The positions of one run.

    Args:
        read_state: returns the target's state for some partitions and topics.
        is_newest: whether the current log is read, rather than a past version.
        accepted_losses: the codes of the errors after which the export continues.
        option_bits: the value options of the run (see `value_options`), or None if it keeps values as bytes.

    Attributes:
        stored: the target's state, as this run last saw it.
        pending: the progress that the next commit must record even if it adds no rows of those partitions.
        lost: the accepted losses.
        gaps: the records that the last plan skips, after an accepted loss or at the start of a new table.
        new_partitions: those of the last plan whose topic the table has not begun.
    """

    def __init__(
        self,
        read_state: Callable[[Collection[Key], Collection[str]], ExportState],
        *,
        is_newest: bool,
        accepted_losses: Collection[str],
        option_bits: int | None = None,
    ) -> None:
        self.stored = ExportState()
        self.pending = ExportState()
        self.lost: dict[tuple[str, int, int, str], LostRange] = {}
        self.gaps: dict[TopicPartition, Gap] = {}
        self.new_partitions: list[TopicPartition] = []
        self._read_state = read_state
        self._is_newest = is_newest
        self._accepted_losses = accepted_losses
        self._option_bits = option_bits
        self._began: dict[Key, ExportedUpTo] = {}  # Where this run began the partitions that have no progress.
        self._topic_ids: dict[str, int] = {}
        self._planned: dict[TopicPartition, _Planned] = {}

    def plan(
        self,
        extents: Mapping[TopicPartition, Extent],
        histories: Mapping[TopicPartition, PartitionHistory],
        topic_ids: Mapping[str, str],
    ) -> list[LogPart]:
        """Return the ranges that remain to be exported. Raises `SchemaDiffersError`, or as `remaining_part`."""
        keys = {name: (topic_ids.get(name.topic, name.topic), name.partition) for name in extents}
        topics = sorted({name.topic for name in extents})
        self.stored = self._read_state(keys.values(), topics)
        self.pending = ExportState()
        self._planned = {}
        self.gaps = {}
        self._topic_ids = {topic: short_topic_id(topic_ids[topic]) for topic in topics if topic in topic_ids}
        self.require_options_of(self.stored)
        known = set(filter(self._is_known, self._topic_ids))
        begun = known | {name.topic for name in extents if keys[name] in self.stored.positions}
        self.new_partitions = [name for name in extents if name.topic not in begun]
        parts = [
            self._plan_partition(name, keys[name], extent, histories[name], is_known=name.topic in known)
            for name, extent in extents.items()
        ]
        return [part for part in parts if part is not None]

    def require_options_of(self, stored: ExportState) -> None:
        """Raise `SchemaDiffersError` unless this run decodes values as the runs that stored this state did."""
        if self._option_bits is not None:
            for topic, bits in stored.value_options.items():
                require_earlier_options(topic, stored=bits, bits=self._option_bits)

    def after(self, reached: Mapping[TopicPartition, ExportedUpTo]) -> ExportState:
        """Return the state to commit with a wave that has reached these offsets and versions."""
        state = ExportState()
        for name, upto in reached.items():
            planned = self._planned[name]
            state.positions[planned.key] = ExportedUpTo.of(planned.position_at(upto.offset), upto.version)
            # After a Delta RESTORE, an entry is read from an old version of the table, which expires one day.
            # Repeating the id in every commit ends that dependency.
            if name.topic in self._topic_ids:
                state.topic_ids[name.topic] = self._topic_ids[name.topic]
            if self._option_bits is not None:
                state.value_options[name.topic] = self._option_bits
        return self.pending | state

    def committed(self, state: ExportState) -> None:
        """Note that a result of `after` was committed."""
        self.stored |= state
        self.pending = ExportState()

    def current(self) -> dict[TopicPartition, ReadPosition]:
        """Return the table's position in each partition of the last plan, even an empty one."""
        stored = self.stored.positions
        return {
            name: stored[planned.key].position if planned.key in stored else planned.start
            for name, planned in self._planned.items()
        }

    def check_read(
        self, reached: Mapping[TopicPartition, ExportedUpTo], histories: Mapping[TopicPartition, PartitionHistory]
    ) -> None:
        """Check that a wave has read what was planned, given histories that were fetched after its tasks ended.

        A task fails if its offsets are gone, but it notices neither other records at them nor a missing tombstone.

        Raises:
            OutdatedPlanError: the tasks may have read a restored or recreated topic. Its rows would be committed with a
                position in the old log, and be exported again once the user accepts that loss.
            RecordsLostError: compaction has removed tombstones, so the table would keep the rows that they delete.
        """
        for name, upto in reached.items():
            planned = self._planned[name]
            where = f"{name_partition(name)} was being exported"
            if (change := check_continuity(planned.position_at(upto.offset), histories[name])) is not None:
                raise OutdatedPlanError(f"{where}, but {change.reason}", hint="Run the export again.")
            # Earlier waves of this pass have applied the tombstones before the committed offset.
            committed = self.stored.positions.get(planned.key, planned.start)
            start = replace(planned.start, offset=committed.offset or planned.start.offset)
            change = check_tombstones(start, histories[name])
            if change is not None and "records-lost" not in self._accepted_losses:
                raise rejection(where, change)

    def skip(self, name: TopicPartition, offsets: range) -> None:
        """Accept that no archive has some trimmed offsets of the plan, or raise `RecordsLostError`."""
        reason = f"offsets {offsets.start} to {offsets.stop - 1} were deleted without an archive before they were read"
        if "records-lost" not in self._accepted_losses:
            change = LogChange(ChangeKind.TRIMMED, reason, ReadPosition(offsets.stop))
            raise rejection(f"{name_partition(name)} is being exported", change)
        self.gaps[name] = Gap(offsets.stop)
        self.accept(LostRange(*name, offsets.start, offsets.stop), f"{name_partition(name)}: {reason}")

    def accept(self, lost: LostRange, description: str) -> None:
        """Log and list an accepted loss. A pass that is planned again can find the same one, or a longer one."""
        key = (lost.topic, lost.partition, lost.from_offset, lost.kind)
        if self.lost.get(key) != lost:
            self.lost[key] = lost
            _log.warning("data loss: %s", description)

    def _is_known(self, topic: str) -> bool:
        """Return whether the target has recorded this topic, and otherwise have the next commit record it."""
        recorded = self.stored.topic_ids.get(topic)
        if recorded == self._topic_ids[topic]:
            return True
        if recorded is not None:
            reason = "it has been deleted and recreated, or belongs to another log"
            if "log-replaced" not in self._accepted_losses:
                raise rejection(
                    f"topic {topic} was exported before", LogChange(ChangeKind.RECREATED, reason, ReadPosition(0))
                )
            self.accept(LostRange(topic, _WHOLE_TOPIC, 0, 0, ChangeKind.RECREATED.value), f"topic {topic}: {reason}")
        self.pending.topic_ids[topic] = self._topic_ids[topic]
        return False

    def _plan_partition(
        self, topic_partition: TopicPartition, key: Key, extent: Extent, history: PartitionHistory, *, is_known: bool
    ) -> LogPart | None:
        done = self.stored.positions.get(key)
        if done is None:
            first = history.begin(0 if is_known else extent.start_offset)
            done = self._began.setdefault(key, ExportedUpTo.of(first))
            if done.offset > 0:
                self.pending.positions[key] = done
            is_recreated = not is_known and topic_partition.topic in self.stored.topic_ids
            if is_recreated or (done.offset > 0 and history.deleted_records_end != 0):
                self.gaps[topic_partition] = Gap(done.offset, is_recreated)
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
            position = change.resume
            self.pending.positions[key] = ExportedUpTo.of(change.resume, extent.version)
        self._planned[topic_partition] = _Planned(key, position, history, extent.end_offset)
        return part

    def _report(
        self, topic_partition: TopicPartition, done: ExportedUpTo, change: LogChange, history: PartitionHistory
    ) -> None:
        start, end = done.offset, change.resume.offset
        if change.kind is ChangeKind.TOMBSTONES_REMOVED:
            end = history.removed_tombstones_end
        elif change.kind.is_other_log:
            start, end = end, done.position.end
        gap_end = change.resume.offset if change.kind.is_other_log else end
        self.gaps[topic_partition] = Gap(gap_end, change.kind.is_other_log)
        lost = LostRange(*topic_partition, start, end, change.kind.value)
        self.accept(lost, f"{name_partition(topic_partition)}: {change.reason}")
