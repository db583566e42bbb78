"""The rules of retention: which segments it deletes, and how large a segment may grow under it.

Only whole segments are deleted, so a topic exceeds its retention by up to one segment. A segment of the default size
could hold many times the retention of a small topic. Segments are therefore limited to half of the retention.
"""

from collections.abc import Callable, Sequence
from typing import Final

from msgspec import Struct

from exactlog.core.config.topic_configs import KAFKA_TOPIC_DEFAULTS, TopicConfig

_SPAN_MS_LEAST: Final = 3_600_000
_SEGMENT_BYTES_LEAST: Final = 16 * 1024  # A retention of a few bytes must not create three files for each record.


class Retention(Struct, frozen=True, kw_only=True):
    """The limits `retention.ms` and `retention.bytes`. None means unlimited."""

    ms: int | None = None
    bytes_max: int | None = None

    @property
    def span_ms(self) -> int | None:
        """The longest time that one segment should cover."""
        return None if self.ms is None else max(self.ms // 2, _SPAN_MS_LEAST)

    def is_shorter_than(self, other: Retention) -> bool:
        """Return whether either limit is below that of `other`."""
        pairs = (self.ms, other.ms), (self.bytes_max, other.bytes_max)
        return any(own is not None and (others is None or own < others) for own, others in pairs)

    def count_removable(self, sizes: Sequence[int], is_expired: Callable[[int], bool]) -> int:
        """Return how many of the oldest segments to delete, given their sizes and a test of the age at an index.

        As in Apache Kafka, a segment is deleted if it has expired, or if the later ones still hold `retention.bytes`.
        """
        remaining = sum(sizes)
        for index, size in enumerate(sizes):
            remaining -= size
            if not (self.bytes_max is not None and remaining >= self.bytes_max) and not is_expired(index):
                return index
        return len(sizes)


UNLIMITED: Final = Retention()


class SegmentLimits(Struct, frozen=True, kw_only=True):
    """The effective `segment.bytes` and `segment.ms`, and the parts of the retention that they follow."""

    bytes_max: int
    span_ms: int
    retention: Retention


def configured_retention(config: TopicConfig) -> Retention:
    """Return the retention that a configuration puts into effect."""
    if "delete" not in config.cleanup_policy:
        return UNLIMITED
    return Retention(
        ms=config.retention_ms if config.retention_ms >= 0 else None,
        bytes_max=config.retention_bytes if config.retention_bytes >= 0 else None,
    )


def segment_limits(config: TopicConfig) -> SegmentLimits:
    """Return the limits of a topic's new segments. A segment setting on the topic or the broker takes precedence."""
    configured = configured_retention(config)
    sets_ms = "segment.ms" in config.overrides or config.segment_ms != KAFKA_TOPIC_DEFAULTS.segment_ms
    sets_bytes = (
        not {"segment.bytes", "internal.segment.bytes"}.isdisjoint(config.overrides)
        or config.segment_bytes != KAFKA_TOPIC_DEFAULTS.segment_bytes
    )
    followed = Retention(ms=None if sets_ms else configured.ms, bytes_max=None if sets_bytes else configured.bytes_max)
    bytes_max = config.segment_bytes
    if followed.bytes_max is not None:
        bytes_max = min(bytes_max, max(followed.bytes_max // 2, _SEGMENT_BYTES_LEAST))
    span_ms = min(config.segment_ms, followed.span_ms or config.segment_ms)
    return SegmentLimits(bytes_max=bytes_max, span_ms=span_ms, retention=followed)
