"""A processor's pass over a partition, in its offsets and in the copies that it makes. See docs/formats/pass_format.md.

A retry, a redriven letter and a timeout are *copies* that an input record has caused. A group that reads that record
again must not also handle its old copies. So a *pass* begins whenever a partition starts at an offset that no processor
has stored, and each copy names its source and the pass that handled it. A later pass that starts at or before the
source *replaces* the copy, because it handles the source itself.
"""

import re
import zlib
from collections.abc import Sequence
from typing import Final, NamedTuple

from exactlog.core.log.positions import ORIGIN_PATTERN, ReadPosition, parse_origin, print_origin

PASS_HEADER: Final = "exactlog.pass"  # noqa: S105  not a password

_METADATA: Final = re.compile(
    rf"exactlog\.processor/[12] (?P<cluster>\w+) (?P<offset>\d+)(?P<origin>{ORIGIN_PATTERN})(?P<database> db)?"
    r"(?: (?P<id>\w+):(?P<start>\d{1,19}))?\0?"
)
_SOURCE: Final = re.compile(r"(\w*):([0-9a-f-]*):([a-zA-Z0-9._-]+):(\d{1,10}):(\d{1,19})", re.ASCII)


class Pass(NamedTuple):
    """A random id, and the offset at which the pass began."""

    id: str
    start: int


FIRST_FORMAT_PASS: Final = Pass("", 0)
"""The pass of everything that was stored without one. Its start is unknown, so it replaces nothing."""


class Source(NamedTuple):
    """The record that has caused a copy, and the pass that handled it."""

    pass_id: str
    topic_id: str | None
    topic: str
    partition: int
    offset: int


class GroupOffset(NamedTuple):
    """A committed offset, with the facts in its metadata. It has no pass unless a processor has stored it."""

    position: ReadPosition
    has_database: bool = False
    current_pass: Pass | None = FIRST_FORMAT_PASS

    def replaces(self, source: Source) -> bool:
        """Return whether this pass over the source's partition handles the source again."""
        current = self.current_pass
        if current is None or current.id in {FIRST_FORMAT_PASS.id, source.pass_id}:
            return False
        return current.start <= source.offset and source.topic_id in {None, self.position.topic_id}


def encode_metadata(offset: GroupOffset, *, cluster_id: str) -> str:
    position, has_database, current = offset
    text = f"{_digest(cluster_id)} {position.offset}{print_origin(position)}{' db' * has_database}"
    if current is None or current == FIRST_FORMAT_PASS:
        return f"exactlog.processor/1 {text}"
    return f"exactlog.processor/2 {text} {current.id}:{current.start}"


def decode_metadata(offset: int, metadata: str | None, *, cluster_id: str | None) -> GroupOffset:
    """Return a plain offset if another tool wrote the metadata, or copied it to another offset or known cluster."""
    found = _METADATA.fullmatch(metadata or "")
    if (
        not found
        or found["offset"] != str(offset)
        or (cluster_id is not None and found["cluster"] != _digest(cluster_id))
    ):
        return GroupOffset(ReadPosition(offset), current_pass=None)
    current = Pass(found["id"], int(found["start"])) if found["id"] else FIRST_FORMAT_PASS
    return GroupOffset(parse_origin(found["origin"], offset=offset), bool(found["database"]), current)


def _digest(cluster_id: str) -> str:
    return f"{zlib.crc32(cluster_id.encode()):08x}"


def pass_header(group: str, sources: Sequence[Source]) -> tuple[str, bytes]:
    """Return the header of a copy. Without sources, it says that the record is new input."""
    listed = ",".join(":".join("" if part is None else str(part) for part in each) for each in sources)
    return PASS_HEADER, f"1 {listed} {group}".encode()


def sources_in(headers: Sequence[tuple[str, bytes | None]], group: str | None) -> list[Source] | None:
    """Return the sources that the last such header names for a group, or for any. Return None without a header."""
    for name, value in reversed(headers):
        if name == PASS_HEADER:
            match (value or b"").decode(errors="replace").split(" ", 2):
                case ["1", listed, named_group] if group in {None, named_group}:
                    found = filter(None, map(_SOURCE.fullmatch, listed.split(",")))
                    return [Source(at[1], at[2] or None, at[3], int(at[4]), int(at[5])) for at in found]
                case _:
                    return []
    return None
