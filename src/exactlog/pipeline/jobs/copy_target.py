"""Ties the checkpoint of a copy to its target topic.

The checkpoint says which records are copied, but not where to. With another target, the job would leave those out, and
the first target would never get the later ones. See docs/formats/spark_sink_state.md.
"""

from typing import Final

import msgspec
from msgspec import Struct

from exactlog.core.model.errors import DamageError
from exactlog.pipeline.errors import InvalidOptionError
from exactlog.pipeline.write.checkpoint_files import CheckpointFiles
from exactlog.type_preparation import prepared

_NAME: Final = "exactlog-copy.json"


class _State(Struct, frozen=True, tag_field="v", tag=1):
    target_topic: str | None


def check_target(files: CheckpointFiles | None, target_topic: str | None) -> None:
    """Raise `InvalidOptionError` if the checkpoint has copied records to another target topic."""
    text = None if files is None else files.read(_NAME)
    if text is None:
        return
    try:
        earlier = msgspec.json.decode(text, type=prepared(_State)).target_topic
    except msgspec.DecodeError as error:
        hint = "Use the version of exactlog that wrote it, or delete the file to continue without its check."
        raise DamageError(f"{_NAME} in the checkpoint is malformed: {error}", hint=hint) from error
    if earlier != target_topic:
        raise InvalidOptionError(
            f"the checkpoint belongs to a copy into {_described(earlier)}, so {_described(target_topic)} would lack "
            "the records that it has already copied; nothing was written now",
            hint="Give each target its own checkpoint and id.",
        )


def record_target(files: CheckpointFiles | None, target_topic: str | None) -> None:
    """Store the target. Call this after a batch, so that a run which has copied nothing can be corrected."""
    if files is not None and files.read(_NAME) is None:
        files.write(_NAME, msgspec.json.encode(_State(target_topic)))


def _described(target_topic: str | None) -> str:
    return "the topics with the source's names" if target_topic is None else f"topic {target_topic}"
