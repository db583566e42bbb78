"""Resolves a time-travel read to a version, by number or by timestamp.

Readable versions range from the oldest retained one to the newest committed one. A version number outside that range,
or a time before it, gives an explicit result and is never rounded to the nearest version.
"""

from collections.abc import Callable

import msgspec

from exactlog.core.model.ids import DeltaVersion, TimestampMs


class VersionFound(msgspec.Struct, frozen=True):
    """The version to read."""

    version: DeltaVersion


class VersionExpired(msgspec.Struct, frozen=True):
    """The request predates the oldest readable version, because of vacuum or because the table did not exist yet."""

    oldest: DeltaVersion


class VersionUnknown(msgspec.Struct, frozen=True):
    """The requested version does not exist yet."""

    newest: DeltaVersion


AsOf = VersionFound | VersionExpired | VersionUnknown


def find_version(version: DeltaVersion, *, oldest: DeltaVersion, newest: DeltaVersion) -> AsOf:
    """Check that `version` is between the oldest readable and the newest committed version."""
    if version < oldest:
        return VersionExpired(oldest=oldest)
    if version > newest:
        return VersionUnknown(newest=newest)
    return VersionFound(version=version)


def find_version_at(
    timestamp_ms: TimestampMs,
    *,
    oldest: DeltaVersion,
    newest: DeltaVersion,
    timestamp_of: Callable[[DeltaVersion], TimestampMs],
) -> VersionFound | VersionExpired:
    """Find the highest version whose timestamp is at or before `timestamp_ms`.

    Version timestamps never decrease, so this is a binary search. A time after the newest version selects the newest.

    Args:
        timestamp_ms: milliseconds since 1970.
        oldest: the oldest readable version.
        newest: the newest committed version.
        timestamp_of: returns the timestamp of a version in that range.
    """
    later = find_first_version(oldest=oldest, newest=newest, holds=lambda version: timestamp_of(version) > timestamp_ms)
    if later == oldest:
        return VersionExpired(oldest=oldest)
    return VersionFound(version=newest if later is None else DeltaVersion(later - 1))


def find_first_version(
    *, oldest: DeltaVersion, newest: DeltaVersion, holds: Callable[[DeltaVersion], bool]
) -> DeltaVersion | None:
    """Find the first version in `[oldest, newest]` that satisfies `holds`, or return None.

    This is a binary search: if `holds` is true for a version, it must be true for all later ones.
    """
    if oldest > newest:
        return None
    # Invariant: `holds` is false below `low`. It is true at `high`, unless `high` is past `newest`.
    low, high = oldest, DeltaVersion(newest + 1)
    while low < high:
        middle = DeltaVersion((low + high) // 2)
        if holds(middle):
            high = middle
        else:
            low = DeltaVersion(middle + 1)
    return None if low > newest else low
