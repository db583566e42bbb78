"""The position of a stream, as the JSON that Spark stores in its checkpoint.

    {"v": 2,                                    the format version
     "cluster": "c243f31eeaed44e1bebc65",       the cluster id, if a broker is read and reports one
     "topics": {"orders": "86bb4d19-..."},      the topic ids, which reveal a recreated topic
     "partitions": {"orders": {"0": {
         "version": 12,                         the delta version of the position, if a directory is read
         "offset": 345,                         the next offset to read, possibly inside that version
         "epoch": 3,                            the leader epoch, which reveals a restored log
         "compacted": 400, "stable": 900,       see `ReadPosition`; absent if 0
         "rows": 300,                           the number of earlier rows, if `row_seq` is read
         "from": 0}},                           the starting offset, only in the partition's first batch
       "dropped:orders:0": {}},                 the source has a position there, but no longer selects it
     "initial": true}                           only before the first batch

Spark requests the initial offset again after each restart until the first batch commits. New or deleted records can
change the result in between. So the first batch stores its own start in `from`, as does the first batch of each new
partition.

Releases up to 2.0 reject an unknown key anywhere else, but ignore a topic without partitions. So `dropped` looks like
one, and a rollback can still use the checkpoint. No real topic has a colon in its name.
"""

import re
from collections.abc import Mapping
from typing import Final

import msgspec

from exactlog.core.log.positions import LogChange, ReadPosition
from exactlog.core.model.errors import DataLossError, ExactlogError, LogChangedError
from exactlog.core.model.ids import TopicPartition
from exactlog.pipeline.read.lost_records import ACCEPT_LOSS
from exactlog.pipeline.read.source import name_partition
from exactlog.type_preparation import prepared

LAYOUT_VERSION: Final = 2
"""Format 1 has no `epoch`, `compacted` and `stable`."""
START_AGAIN: Final = "start with a new checkpoint location, and set the starting position in the options"

_DROPPED: Final = re.compile(r"dropped:(.+):([0-9]{1,10})")
_PARTITION_NUMBER: Final = re.compile(r"0|[1-9][0-9]{0,9}")


class StreamOffsetError(ExactlogError):
    """A checkpoint offset cannot have been written by this version with these options."""

    code = "malformed-offset"


class OtherLogError(LogChangedError):
    """A stream's checkpoint belongs to another log than the one being read."""

    code = "other-log"


class StreamRecordsRemovedError(DataLossError):
    """Records were deleted before the stream read them."""

    code = "offset-out-of-range"


class StreamVersionExpiredError(DataLossError):
    """Versions were vacuumed before the stream read them."""

    code = "version-expired"


class Position(msgspec.Struct, frozen=True):
    """A stream's position in one partition.

    Attributes:
        offset: the next offset to read.
        version: the delta version of that position, or None for a broker.
        rows: the number of rows read so far, or None if they are not counted.
        epoch, compacted_end, stable_end: as in `ReadPosition`.
    """

    offset: int
    version: int | None = None
    rows: int | None = None
    epoch: int | None = None
    compacted_end: int = 0
    stable_end: int = 0

    def in_topic(self, topic_id: str | None) -> ReadPosition:
        """Return the part that is checked against the log."""
        return ReadPosition(self.offset, topic_id, self.epoch, self.compacted_end, self.stable_end)

    def moved_to(self, to: ReadPosition) -> Position:
        """Replace the part that is checked against the log."""
        return Position(to.offset, self.version, self.rows, to.epoch, to.compacted_end, to.stable_end)


class OffsetRange(msgspec.Struct, frozen=True):
    """The non-empty offset range of one partition in a micro-batch.

    Attributes:
        end: exclusive.
        start_version: the delta version of the start, or None if unknown.
        first_row: the `row_seq` of the first row, or None if rows are not counted.
    """

    start: int
    end: int
    start_version: int | None
    first_row: int | None


class StreamOffset(msgspec.Struct, frozen=True, kw_only=True):
    """A stream's position in all its partitions.

    Attributes:
        positions: the position in each partition seen so far.
        begun: the starting offsets of the partitions whose first batch ends here.
        dropped: the partitions in `positions` that the source no longer selects, and that no other one may repeat.
        topic_ids: the known topic ids.
        cluster_id: the cluster id, if a broker is read and reports one.
        is_initial: whether this is the position before the first batch.
    """

    positions: Mapping[TopicPartition, Position]
    begun: Mapping[TopicPartition, int] = {}
    dropped: frozenset[TopicPartition] = frozenset()
    topic_ids: Mapping[str, str] = {}
    cluster_id: str | None = None
    is_initial: bool = False

    def document(self) -> dict[str, object]:
        """Encode the offset for Spark. Equal offsets give identical JSON, including the key order."""
        partitions: dict[str, dict[str, dict[str, int]]] = {}
        for topic_partition, position in sorted(self.positions.items()):
            entry = {"version": position.version, "offset": position.offset, "rows": position.rows}
            entry |= {"epoch": position.epoch, "compacted": position.compacted_end or None}
            entry["stable"] = position.stable_end or None
            entry["from"] = self.begun.get(topic_partition)
            known = {name: number for name, number in entry.items() if number is not None}
            partitions.setdefault(topic_partition.topic, {})[str(topic_partition.partition)] = known
        document: dict[str, object] = {"v": LAYOUT_VERSION}
        if self.cluster_id is not None:
            document["cluster"] = self.cluster_id
        document["topics"] = {topic: self.topic_ids[topic] for topic in partitions if topic in self.topic_ids}
        document["partitions"] = partitions | {dropped_key(*each): {} for each in sorted(self.dropped)}
        if self.is_initial:
            document["initial"] = True
        return document

    def range_of(self, topic_partition: TopicPartition, start: StreamOffset) -> OffsetRange | None:
        """Return a partition's range in the batch from `start` to this offset, or None if it is empty.

        Raises:
            StreamOffsetError: the position moves backwards, or the partition's start is unknown.
        """
        end = self.positions[topic_partition]
        position = start.positions.get(topic_partition)
        if position is not None and not start.is_initial:
            first, rows, version = position.offset, position.rows, position.version
        else:
            first = self.begun.get(topic_partition, end.offset if self.is_initial else -1)
            rows = None if end.rows is None else 0
            version = None if position is None else position.version
        if not 0 <= first <= end.offset:
            raise StreamOffsetError(
                f"the stream cannot go from offset {first} to {end.offset} in {name_partition(topic_partition)}",
                hint=START_AGAIN,
            )
        return None if first == end.offset else OffsetRange(first, end.offset, version, rows)

    def ranges_from(self, start: StreamOffset) -> dict[TopicPartition, OffsetRange]:
        """Return the non-empty ranges of the batch from `start` to this offset, in partition order.

        Raises:
            StreamOffsetError: a position moves backwards, or a partition has disappeared.
        """
        missing = start.positions.keys() - self.positions.keys()
        # A new initial offset may list partitions created after the batch was planned.
        if missing and not start.is_initial:
            raise StreamOffsetError(
                f"{name_partition(min(missing))} is in the start offset of the batch but not in its end offset",
                hint=START_AGAIN,
            )
        ranges = {topic_partition: self.range_of(topic_partition, start) for topic_partition in sorted(self.positions)}
        return {topic_partition: found for topic_partition, found in ranges.items() if found is not None}


class _Entry(msgspec.Struct, forbid_unknown_fields=True, omit_defaults=True):
    offset: int
    version: int | None = None
    rows: int | None = None
    epoch: int | None = None
    compacted: int = 0
    stable: int = 0
    begun: int | None = msgspec.field(default=None, name="from")


class _Document(msgspec.Struct, forbid_unknown_fields=True):
    v: int
    partitions: dict[str, dict[str, _Entry]]
    topics: dict[str, str] = {}
    cluster: str | None = None
    initial: bool = False


def dropped_key(topic: str, partition: int | str) -> str:
    """Return the key in `partitions` that marks a partition as dropped."""
    return f"dropped:{topic}:{partition}"


def parse_offset(document: object) -> StreamOffset:
    """Decode an offset from Spark's checkpoint. Raise `StreamOffsetError` if it is malformed or too new."""
    version = document.get("v") if isinstance(document, dict) else None
    if isinstance(version, int) and version > LAYOUT_VERSION:
        raise StreamOffsetError(
            f"the checkpoint has offsets of format {version}, but this version of exactlog supports only "
            f"{LAYOUT_VERSION}",
            hint="use the version of exactlog that wrote it, or a later one",
        )
    try:
        read = msgspec.convert(document, prepared(_Document))
    except msgspec.ValidationError as error:
        raise _malformed(str(error)) from error
    if read.v < 1:
        raise _malformed(f"there is no format {read.v}")
    positions, begun = {}, {}
    for topic, partitions in read.partitions.items():
        for number, entry in partitions.items():
            if not _PARTITION_NUMBER.fullmatch(number):
                raise _malformed(f"{number!r} of topic {topic} is not the number of a partition")
            topic_partition = TopicPartition(topic, int(number))
            numbers = (entry.offset, entry.version, entry.rows, entry.epoch, entry.compacted, entry.stable)
            if any(number is not None and number < 0 for number in (*numbers, entry.begun)):
                raise _malformed(f"a number of {name_partition(topic_partition)} is negative")
            positions[topic_partition] = Position(*numbers)
            if entry.begun is not None:
                begun[topic_partition] = entry.begun
    if read.topics.keys() - read.partitions.keys():
        raise _malformed("a topic has an id, and no partition")
    marks = filter(None, map(_DROPPED.fullmatch, read.partitions))
    dropped = frozenset(TopicPartition(mark[1], int(mark[2])) for mark in marks)
    return StreamOffset(
        positions=positions,
        begun=begun,
        dropped=dropped,
        topic_ids=read.topics,
        cluster_id=read.cluster,
        is_initial=read.initial,
    )


def check_same_log(
    offset: StreamOffset, *, cluster_id: str | None, topic_ids: Mapping[str, str], is_path: bool
) -> None:
    """Verify that a stored offset belongs to the log that is being read.

    Args:
        cluster_id: the current cluster id, or None if unknown.
        topic_ids: the current topic ids.
        is_path: whether a directory is being read.

    Raises:
        OtherLogError: the cluster or the kind of source differs, or a topic was recreated.
    """
    if offset.cluster_id is not None and cluster_id is not None and offset.cluster_id != cluster_id:
        raise OtherLogError(
            f"the checkpoint belongs to cluster {offset.cluster_id}, but the stream reads cluster {cluster_id}",
            hint=f"read the original cluster, or {START_AGAIN}",
        )
    for topic_partition, position in sorted(offset.positions.items()):
        if (position.version is not None) is not is_path:
            was, now = ("a broker", "a directory") if is_path else ("a directory", "a broker")
            raise OtherLogError(
                f"the checkpoint belongs to a stream from {was}, but this stream reads {now}",
                hint=f"read {was} again, or {START_AGAIN}",
            )
        now_id, kept_id = topic_ids.get(topic_partition.topic), offset.topic_ids.get(topic_partition.topic)
        if now_id is not None and kept_id is not None and now_id != kept_id:
            raise OtherLogError(
                f"topic {topic_partition.topic} is not the one that the stream was reading: it was deleted and "
                f"recreated, or belongs to another log; partition {topic_partition.partition} had been read up to "
                f"{describe_position(position)}",
                hint=f"{START_AGAIN}; or set failOnDataLoss=false to read the new topic from its start",
            )


def recreated_topics(offset: StreamOffset, topic_ids: Mapping[str, str]) -> set[str]:
    """Return the topics of an offset that now have another id."""
    return {topic for topic, kept in offset.topic_ids.items() if topic_ids.get(topic, kept) != kept}


def rejection(topic_partition: TopicPartition, position: Position, change: LogChange) -> ExactlogError:
    """Build the error for a change that the user has not accepted."""
    message = (
        f"the stream is at {describe_position(position)} in {name_partition(topic_partition)}, but {change.reason}"
    )
    if change.kind.is_other_log:
        return OtherLogError(
            message, hint=f"Read the log that the checkpoint belongs to, or {START_AGAIN}. {ACCEPT_LOSS}"
        )
    return StreamRecordsRemovedError(
        message,
        hint=f"{ACCEPT_LOSS} Or {START_AGAIN}. Set retention.ms, retention.bytes and delete.retention.ms to cover the "
        "stream's longest lag.",
    )


def describe_position(position: Position) -> str:
    """Format a position for an error message."""
    return f"offset {position.offset}" + ("" if position.version is None else f" of version {position.version}")


def _malformed(reason: str) -> StreamOffsetError:
    return StreamOffsetError(
        f"the checkpoint has an offset that no exactlog stream wrote: {reason}",
        hint=f"use the checkpoint with the source that wrote it, or {START_AGAIN}",
    )
