"""The checkpoint directory of the event journal replication job: Spark's files and the job's own state file.

Spark writes a micro-batch's end offsets to `offsets/N` before it runs, and `commits/N` afterwards. The job reads the
end offsets because transactions leave offsets without rows, and the store's pointer must advance over them too.

The job's own state is in `exactlog-journal.json`:

    {"v": 1, "job": "replicate-journal",
     "source": "broker",                                     path, broker, or kafka for Spark's Kafka source
     "topics": {"orders": {"id": "86bb4d19-...", "partitions": 3}}}
"""

import re
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Final

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from exactlog.core.journal.errors import COPY_HINT, Repartitioned
from exactlog.core.model.errors import ExactlogError
from exactlog.core.model.ids import TopicPartition
from exactlog.pipeline.read.stream_offsets import OtherLogError, parse_offset
from exactlog.pipeline.write.checkpoint_files import checkpoint_at
from exactlog.type_preparation import prepared
from exactlog.user_paths import user_path

if TYPE_CHECKING:
    from pyspark.sql import SparkSession

JOB: Final = "replicate-journal"
LAYOUT_VERSION: Final = 1
STATE_FILE_NAME: Final = "exactlog-journal.json"
KAFKA_SOURCE: Final = "kafka"
START_AGAIN: Final = "Use a new checkpoint directory. The job resumes from the store's pointers."

_OFFSETS, _COMMITS = "offsets", "commits"
_HAS_SCHEME: Final = re.compile(r"[a-zA-Z][\w+.-]*:/")


class OtherQueryError(ExactlogError):
    """The checkpoint belongs to another query, another source, or a later version of the job."""

    code = "other-query"


class TopicIdentity(Struct, frozen=True):
    """A topic's id and partition count. The id is None if the source reports none."""

    id: str | None
    partitions: int


class _JobState(Struct, kw_only=True):
    v: int = LAYOUT_VERSION
    job: str = JOB
    source: str
    topics: dict[str, TopicIdentity] = {}


class JournalCheckpoint:
    """A query's checkpoint, on any file system that Spark supports.

    Args:
        location: the directory. Without a URL scheme it is a local path.
        source: path, broker or kafka.

    Attributes:
        location: the directory as a URL, for Spark.
    """

    def __init__(self, spark: "SparkSession", location: str | Path, *, source: str) -> None:
        text = str(location)
        self.location = text if _HAS_SCHEME.match(text) else user_path(text).as_uri()
        self._source = source
        self._state = _JobState(source=source)
        self._files = checkpoint_at(spark, self.location)

    def open(self) -> None:
        """Read the state file, or create it. Raise `OtherQueryError` if another query owns the directory."""
        text = self._files.read(STATE_FILE_NAME)
        if text is None:
            if self._numbers_in(_OFFSETS):
                raise OtherQueryError(f"{self.location} is the checkpoint of another query", hint=START_AGAIN)
            self._write_state()
            return
        try:
            state = msgspec.json.decode(text, type=prepared(_JobState))
        except msgspec.DecodeError as error:
            raise OtherQueryError(
                f"{self.location}/{STATE_FILE_NAME} is not a state file of this job: {error}", hint=START_AGAIN
            ) from None
        if state.v > LAYOUT_VERSION:
            raise OtherQueryError(
                f"{self.location} was written by a later version of exactlog (layout {state.v}, known "
                f"{LAYOUT_VERSION})",
                hint="use that version, or a later one",
            )
        if (state.job, state.source) != (JOB, self._source):
            raise OtherQueryError(
                f"{self.location} is the checkpoint of {state.job} from {_SOURCES.get(state.source, state.source)}, "
                f"not of {JOB} from {_SOURCES.get(self._source, self._source)}",
                hint=START_AGAIN,
            )
        self._state = state

    def check(self, found: Mapping[str, TopicIdentity]) -> None:
        """Verify that the topics are those recorded in the checkpoint.

        Raises:
            OtherLogError: a topic was recreated, or belongs to another log.
            Repartitioned: a topic's partition count has changed.
        """
        for name, known in self._state.topics.items():
            now = found.get(name)
            if now is None:
                continue
            if now.id is not None and known.id is not None and now.id != known.id:
                raise OtherLogError(
                    f"topic {name} is not the one that was replicated: it was deleted and recreated, or belongs to "
                    "another log",
                    hint="replicate it into another store, or under another name, with a new checkpoint",
                )
            if now.partitions != known.partitions:
                raise Repartitioned(
                    f"topic {name} had {known.partitions} partitions and now has {now.partitions}",
                    hint=COPY_HINT,
                )

    def note(self, found: Mapping[str, TopicIdentity]) -> None:
        """Record the identity of new topics. Call this before any of their records reach the store."""
        new = {name: identity for name, identity in found.items() if name not in self._state.topics}
        if new:
            self._state = replace(self._state, topics={**self._state.topics, **new})
            self._write_state()

    # --- Spark's files ------------------------------------------------------------------------------------------------

    def committed(self) -> dict[TopicPartition, int]:
        """Return each partition's next offset after the last committed micro-batch."""
        done = self._numbers_in(_COMMITS)
        return self.ends_of(max(done)) if done else {}

    def ends_of(self, batch_id: int) -> dict[TopicPartition, int]:
        """Return each partition's next offset after a micro-batch that has started.

        Raises:
            OtherQueryError: the checkpoint has no such batch, or the batch is from another source.
        """
        text = self._files.read(f"{_OFFSETS}/{batch_id}")
        if text is None:
            raise OtherQueryError(f"{self.location} has no micro-batch {batch_id}", hint=START_AGAIN)
        of_source = text.rstrip("\n").rpartition("\n")[2]
        try:
            if self._source == KAFKA_SOURCE:
                decoded = msgspec.json.decode(of_source, type=prepared(dict[str, dict[int, int]]))
                return {TopicPartition(topic, at): end for topic, ends in decoded.items() for at, end in ends.items()}
            offset = parse_offset(msgspec.json.decode(of_source))
        except msgspec.DecodeError as error:
            raise OtherQueryError(
                f"micro-batch {batch_id} of {self.location} is from another source: {error}", hint=START_AGAIN
            ) from None
        return {topic_partition: position.offset for topic_partition, position in offset.positions.items()}

    def _numbers_in(self, folder: str) -> list[int]:
        return [int(name) for name in self._files.names_in(folder) if name.isdigit()]

    def _write_state(self) -> None:
        self._files.write(STATE_FILE_NAME, msgspec.json.encode(self._state))


_SOURCES: Final = {"path": "a directory", "broker": "a broker", KAFKA_SOURCE: "Spark's source for Kafka"}
