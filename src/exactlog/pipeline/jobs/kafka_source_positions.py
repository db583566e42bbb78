"""Checks the positions of a copy that reads through Spark's Kafka source, whose checkpoint has only offsets.

The whole positions are in `exactlog-source.json` in the checkpoint. See docs/formats/spark_sink_state.md.
"""

import logging
from collections.abc import Iterator
from contextlib import closing, contextmanager
from typing import Final

import msgspec
from msgspec import Struct

from exactlog.core.log.positions import ChangeKind, ReadPosition, check_position
from exactlog.core.model.errors import DamageError
from exactlog.pipeline.read.read_options import ReadOptions
from exactlog.pipeline.read.source_factory import open_source
from exactlog.pipeline.read.stream_offsets import Position, rejection
from exactlog.pipeline.write.checkpoint_files import CheckpointFiles
from exactlog.type_preparation import prepared

_log = logging.getLogger("exactlog.pipeline")

_NAME: Final = "exactlog-source.json"


class _State(Struct, frozen=True, tag_field="v", tag=1):
    positions: dict[str, dict[int, ReadPosition]]


@contextmanager
def checked_batch(files: CheckpointFiles, options: ReadOptions, batch_id: int) -> Iterator[None]:
    """Check the stored positions before a micro-batch, and store its end positions after it.

    Raises:
        OtherLogError, StreamRecordsRemovedError: the source has changed, and the loss is not accepted or cannot be.
    """
    try:
        stored = msgspec.json.decode(files.read(_NAME) or '{"positions": {}}', type=prepared(_State)).positions
    except msgspec.DecodeError as error:
        hint = "Use the version of exactlog that wrote it, or delete the file to continue without its check."
        raise DamageError(f"{_NAME} in the checkpoint is malformed: {error}", hint=hint) from error
    last_line = (files.read(f"offsets/{batch_id}") or "{}").rstrip("\n").rpartition("\n")[2]
    ends = msgspec.json.decode(last_line, type=prepared(dict[str, dict[int, int]]))
    with closing(open_source(options)) as source:
        extents = source.extents()
        histories = source.histories(extents)
        source.require_choice(extents if batch_id == 0 else (), options)
    for topic_partition, history in histories.items():
        topic, partition = topic_partition
        position = stored.get(topic, {}).get(partition, ReadPosition(0))
        change = check_position(position, history)
        if change is not None and change.kind is not ChangeKind.TRIMMED:  # Spark's source notices that itself.
            lost = rejection(topic_partition, Position(position.offset), change)
            if change.resume.offset < position.offset:  # Accepting this would also skip records that exist.
                lost.hint = (
                    f"Spark's Kafka source cannot go back to offset {change.resume.offset}, so this loss cannot be "
                    "accepted. Copy into a new topic, with a new checkpoint and id."
                )
                raise lost
            if options.fail_on_data_loss:
                raise lost
            _log.warning("data loss: %s", lost)
            position = change.resume
        if (end := ends.get(topic, {}).get(partition)) is not None:
            stable_end = extents[topic_partition].end_offset
            stored.setdefault(topic, {})[partition] = history.advance(position, end, stable_end=stable_end)
    yield
    files.write(_NAME, msgspec.json.encode(_State(stored)))
