"""Rejects a second `df.write` of a `foreachBatch` function to one topic under one txnAppId and number.

`micro_batch_frames` does this for `write_exactly_once`, in the process that runs the function. Spark commits a
`df.write` in another process, which cannot see the DataFrame. So the writes are listed in a file in the application's
file directory, which Spark deletes at exit, and their rows are not compared.
"""

import hashlib
import re
from collections.abc import Collection
from pathlib import Path
from typing import Final

import msgspec
from pyspark import SparkFiles, TaskContext

from exactlog.pipeline.tasks import BATCH_PROPERTY
from exactlog.pipeline.write.micro_batch_frames import second_frame_error
from exactlog.pipeline.write.write_options import WriteOptions
from exactlog.type_preparation import prepared

_RUN_ID: Final = re.compile(r"[0-9a-f-]{36}")


def running_execution() -> str | None:
    """Identify the execution of the current task's micro-batch, if it has one. A replay is another execution."""
    context = TaskContext.get()
    if context is None:
        return None
    run = context.getLocalProperty("spark.jobGroup.id") or ""  # The query's run id, unless the job has set a group.
    number = context.getLocalProperty(BATCH_PROPERTY)
    return f"{run}/{number}" if number is not None and _RUN_ID.fullmatch(run) else None


class _Claims(msgspec.Struct, frozen=True):
    execution: str
    versions_and_topics: set[tuple[int | None, str]]


class MicroBatchWrites:
    """The topics that one execution of a micro-batch has written or skipped under a txnAppId."""

    def __init__(self, options: WriteOptions, execution: str) -> None:
        name = hashlib.sha256(f"{options.bootstrap} {options.txn_app_id}".encode()).hexdigest()
        self._file = Path(SparkFiles.getRootDirectory()) / f".exactlog-writes-{name}.json"
        self._options = options
        self._claims = _Claims(execution, set())
        if self._file.exists():
            stored = msgspec.json.decode(self._file.read_bytes(), type=prepared(_Claims))
            if stored.execution == execution:
                self._claims = stored

    def check(self, skipped: Collection[str]) -> None:
        """Raise `InputChangedError` if a topic would be skipped because of an earlier write of this execution."""
        for topic in sorted(skipped):
            if (self._options.txn_version, topic) in self._claims.versions_and_topics:
                raise second_frame_error(self._options, topic)

    def claim(self, topics: Collection[str]) -> None:
        self._claims.versions_and_topics.update((self._options.txn_version, topic) for topic in topics)
        temporary = self._file.with_suffix(".tmp")
        temporary.write_bytes(msgspec.json.encode(self._claims))
        temporary.replace(self._file)
