"""Notes in a table's metadata what a broker knows about its clock, so that the knowledge survives a restart."""

from typing import Final

from msgspec import UNSET, Struct
from msgspec.structs import replace

from exactlog.core.deltalog.commit_format import TableMetadata
from exactlog.core.deltalog.wrong_times import (
    SETTLE_AFTER_MS,
    WRONG_RANGES_MAX,
    Doubt,
    TimeRange,
    merge_ranges,
    resolve_doubt,
)

_HOLDS_MAX: Final = WRONG_RANGES_MAX


class ClockFacts(Struct, frozen=True, kw_only=True):
    """What a broker knows about its clock at one moment.

    Attributes:
        wrong: the ranges of wrong times that tables may still lack.
        doubt: the latest doubt, unless it has ended with the clock following the jump.
        resumed_at_ms: the first time after a pause, for the hour in which that may still turn out to be a false jump.
        latest_possible_ms: the latest time that may be right, while new records can get an earlier one.
        trusted_ms: the time, if there is reason to believe it.
    """

    wrong: tuple[TimeRange, ...] = ()
    doubt: Doubt | None = None
    resumed_at_ms: int | None = None
    latest_possible_ms: int | None = None
    trusted_ms: int | None = None


def note_write(metadata: TableMetadata, facts: ClockFacts, *, offset: int) -> TableMetadata:
    """Return the metadata that must be stored together with new records from this offset on."""
    if facts.resumed_at_ms is not None and not _is_soon_after_pause(facts.resumed_at_ms, metadata):
        metadata = replace(metadata, resumed_at=facts.resumed_at_ms)
    holds = metadata.retention_holds or ()
    if facts.latest_possible_ms is not None and not (holds and holds[-1][1] >= facts.latest_possible_ms):
        hold = (offset, facts.latest_possible_ms + SETTLE_AFTER_MS)  # It also covers the later writes of this jump.
        metadata = replace(metadata, retention_holds=(*holds, hold)[-_HOLDS_MAX:])
    return metadata


def note_times(metadata: TableMetadata, facts: ClockFacts, *, written_ms: int) -> TableMetadata:
    """Return the metadata of a table that was last written at this time, with the ranges that concern it."""
    doubted, unresolved = resolve_doubt(metadata.doubted_times or None, facts.doubt)
    if doubted is not None:
        doubted = since_pause(doubted, metadata)
    new = (since_pause(each, metadata) for each in facts.wrong)
    wrong = merge_ranges([*(metadata.wrong_times or ()), *unresolved, *(each for each in new if each[0] <= written_ms)])
    holds = metadata.retention_holds or ()
    if facts.trusted_ms is not None:  # A false jump ahead must not keep records until its date.
        holds = tuple((offset, min(time_ms, facts.trusted_ms)) for offset, time_ms in holds)
    return replace(
        metadata,
        wrong_times=wrong or UNSET,
        doubted_times=doubted if doubted is not None and doubted[0] <= written_ms else UNSET,
        retention_holds=holds or UNSET,
    )


def since_pause(wrong: TimeRange, metadata: TableMetadata) -> TimeRange:
    """Extend a range back to a pause shortly before it, because that pause was probably a false jump."""
    if metadata.resumed_at and _is_soon_after_pause(wrong[0], metadata):
        return metadata.resumed_at, wrong[1]
    return wrong


def _is_soon_after_pause(time_ms: int, metadata: TableMetadata) -> bool:
    return metadata.resumed_at is not UNSET and 0 <= time_ms - metadata.resumed_at <= SETTLE_AFTER_MS
