"""What a broker knows of a topic's archives: their locations and offsets, stored as the offsets of groups.

    exactlog-sink-archive-TOPIC_ID      the claim of the newest archive; see `backup.archive_claim`
    exactlog-sink-archive-TOPIC_ID-N    each partition's Nth location, from 1 on, as JSON in the offset's metadata

Each location has a group of its own, because a job that names a new location every day would outgrow one offset's
metadata. Groups need no new permission, can be written on a full disk, and go back with the log in a restore. So an
entry never names offsets that a restored log has given to other records.
"""

from collections.abc import Callable, Iterable
from itertools import count
from typing import Final, Protocol

import msgspec
from msgspec import Struct

from exactlog.core.backup.backup_format import RangeTimes
from exactlog.core.group.limits import ARCHIVE_PREFIX
from exactlog.core.model.errors import DecodeError
from exactlog.type_preparation import prepared

CLAIM_MARK: Final = "2:"
"""Starts the metadata of a claim, unless 2.1.0 has written it. That release recorded nothing but claims."""


class Committed(Protocol):
    """A group's offset, as a client or a coordinator has it."""

    @property
    def offset(self) -> int: ...
    @property
    def metadata(self) -> str: ...


class KnownArchive(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The offsets of one partition that have moved to a location. Other locations can have some between them.

    Attributes:
        location_id: identifies the location even after a move. Empty if only a claim of 2.1.0 is known, so that the
            offsets may be in any number of archives, of which `url` is the last.
    """

    url: str
    location_id: str = ""
    start_offset: int = 0
    end_offset: int = 0
    times: RangeTimes = RangeTimes()

    @property
    def offsets(self) -> range:
        return range(self.start_offset, self.end_offset)


def archive_group(topic_id: object, number: int = 0) -> str:
    """Return the group of a topic's Nth location, or that of its claims."""
    return f"{ARCHIVE_PREFIX}{topic_id}-{number}" if number else f"{ARCHIVE_PREFIX}{topic_id}"


def claimant(claim: Committed) -> tuple[str, str]:
    """Return the writer and the location that a claim names."""
    writer, _, url = claim.metadata.removeprefix(CLAIM_MARK).partition(" ")
    return writer, url


def known_archives(committed: Callable[[int], Committed | None]) -> list[KnownArchive]:
    """Decode a partition's archives, given its offset in the group of each number. Raises `DecodeError`."""
    known = []
    for number in count(1):
        if (entry := committed(number)) is None or not entry.metadata:
            break
        known.append(_decode(entry.metadata, KnownArchive))
    claim = committed(0)
    if claim is not None and claim.metadata and not claim.metadata.startswith(CLAIM_MARK):
        known.append(KnownArchive(url=claimant(claim)[1], end_offset=claim.offset))
    return known


def are_archived(offsets: range, known: Iterable[KnownArchive]) -> bool:
    """Return whether the archives together have all of these offsets."""
    position = offsets.start
    for each in sorted(known, key=lambda each: each.start_offset):
        position = each.end_offset if position in each.offsets else position
    return position >= offsets.stop


def encode_known(known: KnownArchive | list[KnownArchive]) -> str:
    return msgspec.json.encode(known).decode()


def decode_known(content: bytes) -> list[KnownArchive]:
    """Decode the list that a broker sends. Raises `DecodeError`."""
    return _decode(content, list[KnownArchive])


def _decode[T](content: str | bytes, kind: type[T]) -> T:
    try:
        return msgspec.json.decode(content, type=prepared(kind))
    except msgspec.DecodeError as error:
        raise DecodeError(f"the record of a topic's archives is not valid: {error}") from error
