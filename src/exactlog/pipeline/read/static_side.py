"""Keeps a batch read current while a stream uses it, as a lookup table in a join.

Spark plans the tasks of a Python data source once, and runs the same tasks in every micro-batch. So each task owns a
fixed range of the log, and finds out for itself which records that range holds now. The ranges cover all possible
offsets without overlap, so no record is read twice even if two tasks see the log at different times.

Spark does not say whether a DataFrame was created inside `foreachBatch`. But such a one serves only one micro-batch.
So the first task of each micro-batch pins the extents on its executor, and only a later micro-batch sees newer ones.
"""

import os
from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path
from typing import Final, Self
from uuid import uuid4
from zlib import crc32

from msgspec import Struct
from pyspark import SparkFiles, TaskContext

from exactlog.core.model.ids import TopicPartition
from exactlog.pipeline.read.lookup_retention import retention_warning
from exactlog.pipeline.read.pinned_extents import pinned, pinned_extents
from exactlog.pipeline.read.read_options import ReadOptions
from exactlog.pipeline.read.source import Extent, Slice
from exactlog.pipeline.tasks import BATCH_PROPERTY, QUERY_PROPERTY
from exactlog.pipeline.worker_warnings import warn_from_worker

_ALL_OFFSETS: Final = range(2**63 - 1)


class TaskRange(Struct, frozen=True):
    """The offsets that one task reads in every micro-batch.

    Attributes:
        all_but: if set, the task also reads every partition except these, which have tasks of their own.
    """

    name: TopicPartition | None = None
    offsets: range = _ALL_OFFSETS
    all_but: frozenset[TopicPartition] | None = frozenset()

    def offsets_in(self, name: TopicPartition) -> range:
        if name == self.name:
            return self.offsets
        return range(0) if self.all_but is None or name in self.all_but else _ALL_OFFSETS


def task_ranges(tasks: Sequence[Sequence[Slice]]) -> list[TaskRange]:
    """Open both ends of each partition, and give the unplanned partitions to the last task."""
    names = [TopicPartition(pieces[0].topic, pieces[0].partition) for pieces in tasks]
    ranges = []
    start = 0
    for index, name in enumerate(names):
        following = names[index + 1] if index + 1 < len(names) else None
        end = tasks[index][-1].end_offset if following == name else _ALL_OFFSETS.stop
        ranges.append(TaskRange(name, range(start, end), frozenset(names) if following is None else None))
        start = end if following == name else 0
    return ranges


class StaticSide:
    """An executor's state for one DataFrame in the running micro-batch."""

    def __init__(self, task: TaskContext, frame_id: str) -> None:
        setting = task.getLocalProperty
        scratch = os.environ.get("SPARK_LOCAL_DIRS", "").partition(",")[0] or SparkFiles.getRootDirectory()
        self._folder = Path(scratch, ".exactlog-reads", str(setting(QUERY_PROPERTY)))
        self._frame_id = frame_id
        self._number = int(setting(BATCH_PROPERTY) or 0)
        self._run = crc32(str(setting("spark.jobGroup.id")).encode())  # A restart repeats a number in a new job group.
        execution = setting("spark.sql.execution.id")
        self._is_in_stream_plan = execution is not None and execution == setting("spark.sql.execution.root.id")

    @classmethod
    def of_running_task(cls, frame_id: str | None) -> Self | None:
        """Return None outside a stream."""
        task = TaskContext.get()
        if frame_id is None or task is None or task.getLocalProperty(QUERY_PROPERTY) is None:
            return None
        return cls(task, frame_id)

    def is_long_lived(self) -> bool:
        """Return whether the DataFrame was certainly not created by this micro-batch's function."""
        first_number = pinned(f"{self._frame_id}-first", lambda: self._number, int, folder=self._folder)
        return self._is_in_stream_plan or first_number != self._number

    def extents(self, load: Callable[[], Mapping[TopicPartition, Extent]]) -> dict[TopicPartition, Extent]:
        """Return the extents of this micro-batch, and delete those of earlier ones."""
        folder = self._folder / "extents"
        for file in folder.glob("*.json"):
            if int(file.name.partition("-")[0]) < self._number:
                file.unlink(missing_ok=True)
        return pinned_extents(f"{self._number}-{self._run}-{self._frame_id}", load, folder=folder)

    def warn_of_snapshot(self, topics: Sequence[str]) -> None:
        """Warn once that the stream sees no newer records in a view."""
        if self.is_long_lived() and self._is_first(f"{self._frame_id}-warned"):
            warn_from_worker(
                f"a stream uses a view that is a snapshot of {', '.join(topics)}, so it sees no later records there. "
                "To read them in each micro-batch, use load() or CREATE TABLE instead of register_tables. To keep the "
                "snapshot without this warning, set an end such as until."
            )

    def warn_of_retention(self, options: ReadOptions, partitions: Iterable[TopicPartition]) -> None:
        """Warn of each topic that deletes old records, once in a run of the query."""
        if options.has_time_range:  # A read with `since` asks only for recent records.
            return
        for topic, partition in {each.topic: each for each in partitions}.items():
            is_unchecked = self._is_first(f"{self._run}-{crc32(topic.encode())}-retention")
            if is_unchecked and (warning := retention_warning(options, partition)):
                warn_from_worker(warning)

    def _is_first(self, name: str) -> bool:
        """Return True for only one of the calls that the query's tasks on this executor make with a name."""
        own = uuid4().hex
        return pinned(name, lambda: own, str, folder=self._folder) == own
