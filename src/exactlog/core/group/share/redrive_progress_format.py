"""The progress of a group's redrives in one partition of a dead-letter topic, as a committed offset and its metadata.

A letter may be impossible to resend now, but possible later, as when its source topic is being recreated. It must not
be lost, and must not hold up the letters of other sources. So the metadata keeps a lower offset for each such source.

An operator can also correct and resend one letter while earlier ones are pending, so the metadata lists such letters.
"""

from collections.abc import Container
from typing import Final, TypeAlias

import msgspec

from exactlog.core.group.limits import REDRIVE_SUFFIX
from exactlog.core.model.errors import DecodeError
from exactlog.core.model.ids import TopicPartition
from exactlog.type_preparation import prepared

_PREFIX: Final = "exactlog.redrive/"
_VERSION_1: Final = _PREFIX + "1 "
_VERSION_2: Final = _PREFIX + "2 "

_Skipped: TypeAlias = dict[str, dict[int, int]]


class _Version2(msgspec.Struct):
    skipped: _Skipped
    resent: list[int]


class RedriveProgress(msgspec.Struct):
    """All letters below `offset` are finished, except that those of a source in `skipped` start at its offset.

    The letters at the offsets in `resent` are finished too.
    """

    offset: int = 0
    skipped: dict[TopicPartition, int] = {}
    resent: set[int] = set()

    @property
    def first_pending(self) -> int:
        return min([self.offset, *self.skipped.values()])

    def is_pending(self, source: TopicPartition, offset: int) -> bool:
        """Return whether the letter at `offset` has yet to be resent."""
        return offset >= self.skipped.get(source, self.offset) and offset not in self.resent

    def advance(self, end: int, sources: Container[TopicPartition] | None = None) -> None:
        """Finish the letters below `end`. A skipped source stays behind, unless `sources` has it or is None."""
        self.offset = max(self.offset, end)
        for source, first in list(self.skipped.items()):
            if sources is not None and source not in sources:
                continue
            self.skipped[source] = max(first, end)
            if end == self.offset:
                del self.skipped[source]


def encode_redrive_progress(progress: RedriveProgress) -> str:
    """Return the metadata to commit with the offset, in the oldest version that can hold it."""
    topics: _Skipped = {}
    for (topic, partition), first in sorted(progress.skipped.items()):
        topics.setdefault(topic, {})[partition] = first
    first_pending = progress.first_pending
    if resent := sorted(each for each in progress.resent if each >= first_pending):
        return _VERSION_2 + msgspec.json.encode(_Version2(topics, resent)).decode()
    return _VERSION_1 + msgspec.json.encode(topics).decode() if topics else ""


def decode_redrive_progress(offset: int, metadata: str) -> RedriveProgress:
    """Decode a committed offset. Other tools' metadata is ignored. Raises `DecodeError` for an unknown version."""
    if not metadata.startswith(_PREFIX):
        return RedriveProgress(offset)
    try:
        if metadata.startswith(_VERSION_2):
            stored = msgspec.json.decode(metadata.removeprefix(_VERSION_2), type=prepared(_Version2))
        else:
            stored = _Version2(msgspec.json.decode(metadata.removeprefix(_VERSION_1), type=prepared(_Skipped)), [])
    except msgspec.DecodeError:
        hint = "Use the release of exactlog that ran the last redrive."
        raise DecodeError(f"the progress of redrives has an unknown format: {metadata!r}", hint=hint) from None
    skipped = {TopicPartition(name, at): first for name, own in stored.skipped.items() for at, first in own.items()}
    return RedriveProgress(offset, skipped, set(stored.resent))


def count_corrected(group_id: str, metadata: str, *, start: int) -> int:
    """Count the letters from `start` on that a redrive's group has finished, although its offset is before them."""
    if not group_id.endswith(REDRIVE_SUFFIX):
        return 0
    try:
        return sum(offset >= start for offset in decode_redrive_progress(start, metadata).resent)
    except DecodeError:  # the group must still be described, and a redrive reports the error
        return 0
