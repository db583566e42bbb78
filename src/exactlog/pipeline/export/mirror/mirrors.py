"""The driver's side of a mirror.

A pass takes these steps, and one that is killed repeats them:

1. `resume` loads each topic's state, and notes where events were deleted before their export.
2. `follow` compares the declarations of the new events. It adds, converts and fills columns in commits of their own.
3. The merges commit the rows, together with the result of `record` and any sign of missing rows.
4. `check_stale_rows` counts or removes the rows that the last snapshot did not send.
5. `check_outdated_columns` withdraws the notices that no row is old enough for.
6. `count_corrupt_rows` counts the rows that are marked in `_corrupt_record`.
"""

import time
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from copy import deepcopy

from msgspec.structs import replace
from pyspark.sql.types import StructType

from exactlog.core.log.positions import PartitionHistory
from exactlog.core.model.ids import TopicPartition
from exactlog.pipeline.export.mirror.column_types import kept_types, undeclared_fields
from exactlog.pipeline.export.mirror.decoding import EventDecoder
from exactlog.pipeline.export.mirror.migrations import Migrations
from exactlog.pipeline.export.mirror.notices import (
    MirrorNotice,
    column_outdated,
    corrupt_rows,
    rows_missing,
    stale_rows,
    stale_rows_removed,
)
from exactlog.pipeline.export.mirror.scan import Runs
from exactlog.pipeline.export.mirror.snapshots import add_marks, apply_whole_snapshot, assume_open_snapshot
from exactlog.pipeline.export.mirror.state import MirrorState, read_mirror_state, write_mirror_state
from exactlog.pipeline.export.mirror.stored_rows import CorruptRows, StaleRows
from exactlog.pipeline.export.mirror.table_changes import MirrorSchema, change_types, fill_defaults
from exactlog.pipeline.export.plan import Gap
from exactlog.pipeline.export.state import ExportState
from exactlog.pipeline.export.table.events import TableEvent
from exactlog.pipeline.export.table.files import WrittenFile
from exactlog.pipeline.export.table.snapshot_marks import Position
from exactlog.pipeline.export.table.target import MergeOutcome, UpsertTarget


class Mirrors:
    """The source tables of one target, of which there is normally one.

    Attributes:
        decoder: decodes the events of the current pass.
    """

    def __init__(
        self,
        target: UpsertTarget,
        schema: MirrorSchema,
        histories: Callable[[Collection[TopicPartition]], Mapping[TopicPartition, PartitionHistory]],
        *,
        removes_stale_rows: bool,
    ) -> None:
        self.decoder: EventDecoder | None = None
        self._target = target
        self._target.state_of_merge = self._record_unknown_rows
        self._schema = schema
        self._histories = histories
        self._removes_stale_rows = removes_stale_rows
        self._states: dict[str, MirrorState] = {}
        self._stored: dict[str, tuple[int | None, MirrorState]] = {}  # The id and the contents of each one's file.
        self._new_gaps: Mapping[TopicPartition, Gap] = {}
        self._stale: dict[str, StaleRows] = {}
        self._outdated: dict[tuple[str, Position], StaleRows] = {}
        self._corrupt = CorruptRows()
        self._followed: list[MirrorNotice] = []

    def resume(self, topics: Collection[str], state_ids: Mapping[str, int], gaps: Mapping[TopicPartition, Gap]) -> None:
        """Start a pass from the states that the table's last commit names."""
        for topic in topics:
            state_id = state_ids.get(topic)
            if topic not in self._stored or self._stored[topic][0] != state_id:
                state = MirrorState() if state_id is None else read_mirror_state(self._target.table_root(), state_id)
                self._states[topic] = state
                self._stored[topic] = state_id, deepcopy(state)
        self._new_gaps = gaps
        for name, gap in gaps.items():
            state = self._states[name.topic]
            known = state.gaps.get(name.partition)
            if known is None or known.offset != gap.end_offset:
                state.gaps[name.partition] = Position(name.partition, gap.end_offset, time.time_ns() // 1_000_000)
            if gap.is_other_log:
                _forget_offsets(state)

    def follow(self, runs: Runs, *, exported_topics: Collection[str]) -> set[str] | None:
        """Bring the table's columns and rows up to the newest declarations. Return the `undeclared_fields`."""
        for name in self._new_gaps.keys() & runs.keys():  # The deleted events are older than the first that remains.
            gaps = self._states[name.topic].gaps
            first = runs[name][0].start
            if first.offset >= gaps[name.partition].offset:
                gaps[name.partition] = first._replace(time_ms=min(first.time_ms, gaps[name.partition].time_ms))
        for topic in sorted({name.topic for name in runs}):
            columns = self._schema.columns
            state = deepcopy(self._states[topic])  # A pass that fails here and is planned again must repeat it all.
            if topic in exported_topics and self._stored[topic][0] is None:
                assume_open_snapshot(state, topic)
            migrations = Migrations(topic, state)
            undeclared = columns.value_type if columns.is_inferred and topic in exported_topics else None
            migrations.follow((own for name, own in runs.items() if name.topic == topic), undeclared)
            if columns.is_inferred:
                change_types(migrations.steps, self._schema, self._target)
            self._followed += fill_defaults(topic, migrations.filled, state, self._schema, self._target)
            self._followed += migrations.notices(self._value_type)
            self._states[topic] = state
        self.decoder = EventDecoder(runs, {topic: state.fills for topic, state in self._states.items()})
        declarations = [run.declaration for own in runs.values() for run in own]
        self._schema.declared_names = {c.name for each in filter(None, declarations) for c in each.columns if c.type}
        return undeclared_fields(self._value_type, declarations)

    def skip(self, event: TableEvent) -> None:
        """Treat an event that the next commit leaves out as a gap, which only a later snapshot makes up for."""
        gaps = self._states[event.topic].gaps
        position = Position(event.partition, event.offset, event.time_ms)
        gaps[event.partition] = max(position, gaps.get(event.partition, position))

    def record(self, files: Sequence[WrittenFile], *, is_last: bool) -> dict[str, int]:
        """Write the states that a commit of these files changes, and return the ids that the commit must hold.

        Args:
            is_last: whether the commit ends its pass, so that no partition has more rows of a snapshot.
        """
        for topic, state in self._states.items():
            add_marks(state, (mark for file in files for mark in file.snapshot_marks if mark.topic == topic))
            if is_last:
                apply_whole_snapshot(state)
        return self._write_states()

    def _record_unknown_rows(self, merge: MergeOutcome) -> ExportState:
        """Take a change of a row that the table never had for a gap, because other rows are probably missing too."""
        for event in merge.unknown:
            state = self._states[event.topic]
            position = Position(event.partition, event.offset, event.time_ms)
            is_repaired = state.snapshot_start is not None and not position.is_after(state.snapshot_start)
            if state.gaps or is_repaired:
                continue
            name = TopicPartition(event.topic, event.partition)
            if event.offset >= self._histories([name])[name].compacted_end:  # Compaction removes a row's insert.
                state.gaps[event.partition] = position
        return ExportState(mirrors=self._write_states())

    def _write_states(self) -> dict[str, int]:
        for topic, state in self._states.items():
            if state != self._stored[topic][1]:
                self._stored[topic] = write_mirror_state(self._target.table_root(), state), deepcopy(state)
        return self.state_ids

    @property
    def state_ids(self) -> dict[str, int]:
        """The id of the state that was written last for each topic."""
        return {topic: state_id for topic, (state_id, _) in self._stored.items() if state_id is not None}

    def check_stale_rows(self) -> None:
        """Count the stale rows of each topic, and remove them if the user asked for that."""
        for topic, state in self._states.items():
            stale = self._stale.pop(topic, None)
            if state.snapshot_start is None:
                continue
            if stale is None or stale.start != state.snapshot_start:
                stale = StaleRows(topic, state.snapshot_start, removes=self._removes_stale_rows)
            self._target.rewrite_files(stale)
            if stale.count and not self._removes_stale_rows:
                self._stale[topic] = stale
                continue
            if stale.count:
                self._followed.append(stale_rows_removed(topic, stale.count))
            state.snapshot_start = None  # The next commit stores this. Until then, a new run counts again.

    def check_outdated_columns(self) -> None:
        """Forget an outdated column once every row was sent after its migration. The next commit stores that."""
        earlier = self._outdated
        self._outdated = {}
        for topic, state in self._states.items():
            for since in {each.since for each in state.outdated.values()}:
                start = since._replace(partition=-1) if state.has_replaced_log else since
                older = earlier.get((topic, start)) or StaleRows(topic, start, removes=False, with_doubtful=True)
                self._target.rewrite_files(older)
                self._outdated[topic, start] = older
                if not older.count:
                    state.outdated = {name: each for name, each in state.outdated.items() if each.since != since}

    def count_corrupt_rows(self, *, may_have_new: bool) -> None:
        """Count the marked rows, unless the table is known to have none."""
        if self._schema.is_open and (may_have_new or self._corrupt.counts):
            self._target.rewrite_files(self._corrupt)

    def take_notices(self) -> list[MirrorNotice]:
        """Return the changes that were followed since the last call, and all ways in which the table may differ."""
        followed = self._followed
        self._followed = []
        return [*followed, *(notice for topic in self._states for notice in self._differences(topic))]

    @property
    def _value_type(self) -> StructType:
        return self._schema.columns.value_type or StructType()

    def _differences(self, topic: str) -> Iterator[MirrorNotice]:
        state = self._states[topic]
        if state.gaps:
            yield rows_missing(topic)
        if count := self._corrupt.counts[topic]:
            yield corrupt_rows(topic, count)
        if topic in self._stale:
            yield stale_rows(topic, self._stale[topic].count)
        if state.declaration is not None and self._schema.columns.is_inferred:
            yield from kept_types(topic, self._value_type, state.declaration)
        for name in self._value_type.names:
            if outdated := state.outdated.get(name.lower()):
                yield column_outdated(topic, name, outdated.reason)


def _forget_offsets(state: MirrorState) -> None:
    state.has_replaced_log = True
    state.marks = []
    state.snapshot_start = None
    for name, outdated in state.outdated.items():
        state.outdated[name] = replace(outdated, since=outdated.since._replace(partition=-1))
