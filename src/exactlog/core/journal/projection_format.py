"""Encodes the stored state of a projection as entries with a text key and a JSON value.

    projection                          {"version": 2, "topic": "...", ...}, a `Header`
    position/PARTITION                  {"position": {"offset": 7, ...}, ...}, a `Progress`
    set-aside/PARTITION/OFFSET/SEQ_NR   FAILED

    FAILED is {"partition": 0, "offset": 7, "key_id": "...", "seq_nr": 3, "error": "KeyError"}

The entries are rows of a SQL table, or records of a compacted topic. They never hold a payload or an error's text,
because erasing a journal does not reach them.
"""

from collections.abc import Mapping
from typing import Final

import msgspec
from msgspec import Struct

from exactlog.core.log.positions import ReadPosition
from exactlog.core.model.errors import DecodeError
from exactlog.type_preparation import prepared

VERSION: Final = 2
TOPIC_PREFIX: Final = "__projection-"
HEADER_KEY: Final = "projection"
DELETED_KEY: Final = "deleted"
REPEATED_CONFLICTS: Final = "repeated conflicts"
"""The `error` of an event that is still being retried. No class can have this name."""
_POSITION: Final = "position/"
_SET_ASIDE: Final = "set-aside/"


class Header(Struct, frozen=True, omit_defaults=True):
    """The state that all partitions of a projection share.

    Attributes:
        id: a random text, which distinguishes equal names in different databases.
        classes: the stored names of the event classes that its workers handle.
        starts: where each partition starts, if not at offset 0.
    """

    version: int
    topic: str
    id: str = ""
    classes: tuple[str, ...] = ()
    starts: tuple[ReadPosition, ...] = ()


class FailedEvent(Struct, frozen=True):
    """An event that a projection could not apply.

    Attributes:
        partition: the partition of its append.
        offset: the offset of its append.
        key_id: the id of its journal.
        seq_nr: its sequence number, or 0 if the record is not an event.
        error: the name of the exception's class.
    """

    partition: int
    offset: int
    key_id: str
    seq_nr: int
    error: str


class Progress(Struct, frozen=True, omit_defaults=True):
    """A projection's position in one partition.

    Attributes:
        position: the next record to apply.
        seq_nr: the events of that record are already applied up to this number.
        stopped_at: the next event, if it has stopped the projection or keeps losing conflicts.
        skipped: the stored names of the event classes that a worker has passed without handling them.
        missed: the number of appends whose events were removed before the projection reached them.
        gap: the first journal with such an append that was not erased as a whole.
    """

    position: ReadPosition
    seq_nr: int = 0
    stopped_at: FailedEvent | None = None
    skipped: tuple[str, ...] = ()
    missed: int = 0
    gap: str | None = None


class _Versioned(Struct):
    version: int


def position_key(partition: int) -> str:
    """Return the key of a partition's `Progress`."""
    return f"{_POSITION}{partition}"


def set_aside_key(event: FailedEvent) -> str:
    """Return the key of an event that was set aside."""
    return f"{_SET_ASIDE}{event.partition}/{event.offset}/{event.seq_nr}"


def partition_of_key(key: str) -> int | None:
    """Return the partition that an entry belongs to, or None for the header."""
    return int(key.split("/")[1]) if key.startswith((_POSITION, _SET_ASIDE)) else None


def partitions_of(entries: Mapping[str, str]) -> list[int]:
    """Return the partitions that have entries, in order."""
    return sorted({partition for key in entries if (partition := partition_of_key(key)) is not None})


def encode_entry(entry: Header | FailedEvent | Progress) -> str:
    """Return the JSON text of an entry."""
    return msgspec.json.encode(entry).decode()


def encode_progress(partition: int, progress: Progress, set_aside: FailedEvent | None) -> dict[str, str]:
    """Return the entries that one commit writes."""
    entries = {position_key(partition): encode_entry(progress)}
    if set_aside is not None:
        entries[set_aside_key(set_aside)] = encode_entry(set_aside)
    return entries


def decode_header(text: str) -> Header:
    """Decode the header. Raises `DecodeError`, also if a newer release wrote it."""
    if (version := _decode(text, _Versioned).version) > VERSION:
        raise DecodeError(
            f"the projection's state has format version {version}, but this release reads only up to {VERSION}",
            hint="use the release of exactlog that wrote it, or a later one",
        )
    return _decode(text, Header)


def decode_progress(text: str | None) -> Progress | None:
    """Decode a partition's entry, or return None if it has none. Raises `DecodeError`."""
    return None if text is None else _decode(text, Progress)


def progress_of(entries: Mapping[str, str], partition: int) -> Progress | None:
    """Return a partition's stored progress, or else the start that the header gives it. Raises `DecodeError`."""
    progress = decode_progress(entries.get(position_key(partition)))
    if progress is None and HEADER_KEY in entries:
        starts = decode_header(entries[HEADER_KEY]).starts
        if partition < len(starts):
            return Progress(starts[partition])
    return progress


def decode_set_aside(entries: Mapping[str, str]) -> list[FailedEvent]:
    """Return the events that were set aside, by partition and in log order. Raises `DecodeError`."""
    events = [_decode(text, FailedEvent) for key, text in entries.items() if key.startswith(_SET_ASIDE)]
    return sorted(events, key=lambda event: (event.partition, event.offset, event.seq_nr))


def _decode[Entry: (Header, FailedEvent, Progress, _Versioned)](text: str, kind: type[Entry]) -> Entry:
    try:
        return msgspec.json.decode(text, type=prepared(kind))
    except msgspec.DecodeError as error:
        raise DecodeError(
            f"the projection's stored state is malformed: {error}", hint="restore it, or use a new name"
        ) from None
