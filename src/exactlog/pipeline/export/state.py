"""The state that an export commits together with its rows, and its stored form, which all formats share.

A target stores entries: an `ExportedUpTo` for a name and a number. The position of a partition is the entry of its
topic id and number. A fact about a topic is the offset of an entry with the number -1. See
docs/formats/export_state.md.
"""

from collections.abc import Callable, Collection, Iterable
from contextlib import suppress
from typing import Final, TypeAlias
from uuid import UUID

from msgspec import Struct

from exactlog.pipeline.export.plan import ExportedUpTo

Key: TypeAlias = tuple[str, int]
"""A topic id and a partition number."""
type EntryLookup = Callable[[str, int], ExportedUpTo | None]

_NO_PARTITION: Final = -1
_ID_PREFIX: Final = "name:"
_OPTIONS_PREFIX: Final = "options:"
_MIRROR_PREFIX: Final = "mirror:"


class ExportState(Struct, frozen=True):
    """All or a part of what a target records about the log.

    Attributes:
        positions: how far each partition has been exported.
        topic_ids: the low 63 bits of each topic's id, by name. They reveal a recreated topic.
        value_options: the options with which each topic was decoded, by name. See `value_options`.
        mirrors: the id of each topic's `MirrorState`, by name.
    """

    positions: dict[Key, ExportedUpTo] = {}
    topic_ids: dict[str, int] = {}
    value_options: dict[str, int] = {}
    mirrors: dict[str, int] = {}

    def __or__(self, newer: ExportState) -> ExportState:
        return ExportState(
            self.positions | newer.positions,
            self.topic_ids | newer.topic_ids,
            self.value_options | newer.value_options,
            self.mirrors | newer.mirrors,
        )

    def entries(self) -> dict[Key, ExportedUpTo]:
        """Return the stored form."""
        entries = dict(self.positions)
        by_prefix = {_ID_PREFIX: self.topic_ids, _OPTIONS_PREFIX: self.value_options, _MIRROR_PREFIX: self.mirrors}
        for prefix, facts in by_prefix.items():
            entries |= {(prefix + topic, _NO_PARTITION): ExportedUpTo(value) for topic, value in facts.items()}
        return entries


def short_topic_id(topic_id: str) -> int:
    """Return the part of a topic's id that fits in an entry."""
    return UUID(topic_id).int % 2**63


def read_state(lookup: EntryLookup, keys: Iterable[Key], topics: Collection[str]) -> ExportState:
    """Decode the entries of some partitions and topics. Delta's library cannot list all of them."""

    def facts(prefix: str) -> dict[str, int]:
        found = {topic: lookup(prefix + topic, _NO_PARTITION) for topic in topics}
        return {topic: entry.offset for topic, entry in found.items() if entry is not None}

    positions = {key: entry for key in keys if (entry := lookup(*key)) is not None}
    return ExportState(positions, facts(_ID_PREFIX), facts(_OPTIONS_PREFIX), facts(_MIRROR_PREFIX))


def topics_in(offsets: Iterable[tuple[str, int]]) -> dict[str, str | None]:
    """Return the id of each recorded topic, given the name and the offset of every entry.

    The entry of a topic's name has only a part of its id, so the id is None unless the topic also has a position.
    """
    short_ids = {}
    whole_ids = {}
    for name, offset in offsets:
        if name.startswith(_ID_PREFIX):
            short_ids[name.removeprefix(_ID_PREFIX)] = offset
        else:
            with suppress(ValueError):  # The entry is another fact, and not a position.
                whole_ids[short_topic_id(name)] = name
    return {topic: whole_ids.get(short_id) for topic, short_id in short_ids.items()}


def is_unchanged(lookup: EntryLookup, before: ExportState, reached: ExportState) -> bool:
    """Return whether each entry that `reached` replaces is still as in `before`, or still missing."""
    expected = before.entries()
    return all(_place(lookup(*key)) == _place(expected.get(key)) for key in reached.entries())


def _place(entry: ExportedUpTo | None) -> tuple[int, int | None] | None:
    """Include the epoch, because a restored log can grow to the stored offset again, with other records."""
    return None if entry is None else (entry.offset, entry.epoch)
