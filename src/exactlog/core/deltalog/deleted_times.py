"""Decides whether a range of times has lost records.

A lookup by time finds the first remaining match, so it cannot show that earlier matches were deleted. Nor can the log
start, because every quiet topic with a retention begins later than most ranges. A partition therefore stores the
greatest timestamp that it has deleted. It stores two, because a reader expects the effect of `retention.ms`, but cannot
know how far a trim or `retention.bytes` has reached.

Neither is later than its deletion. Otherwise one record from a wrong clock would fail all ranges for years.
"""

from collections.abc import Mapping

from exactlog.core.deltalog.timestamps import format_timestamp
from exactlog.core.log.positions import PartitionHistory
from exactlog.core.model.ids import TimestampMs, TopicPartition

_Histories = Mapping[TopicPartition, PartitionHistory]


def describe_trimmed(histories: _Histories, starts_ms: Mapping[TopicPartition, int]) -> str | None:
    """Describe the records at or after the starts that a trim or `retention.bytes` has deleted, if there are any."""
    times = _reaching({key: histories[key].trimmed_timestamp for key in starts_ms}, starts_ms)
    return f"a trim or retention.bytes has deleted records in this range of times, up to {times}" if times else None


def describe_expired(histories: _Histories, starts_ms: Mapping[TopicPartition, int]) -> str | None:
    """Say where the data begins, if `retention.ms` has deleted records at or after the starts."""
    times = _reaching({key: histories[key].expired_timestamp for key in starts_ms}, starts_ms)
    return f"the data begins after {times}, because retention.ms has deleted the older records" if times else None


def _reaching(deleted_ms: Mapping[TopicPartition, int], starts_ms: Mapping[TopicPartition, int]) -> str:
    """List the last deleted time of each topic that has lost a match. A start of 0 means the oldest record."""
    latest: dict[str, int] = {}
    for key, time_ms in deleted_ms.items():
        if 0 < starts_ms[key] <= time_ms:
            latest[key.topic] = max(time_ms, latest.get(key.topic, 0))
    return ", and ".join(f"{format_timestamp(TimestampMs(ms))} in topic {name}" for name, ms in sorted(latest.items()))
