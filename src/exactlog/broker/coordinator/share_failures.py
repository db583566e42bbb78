"""Logs and counts the records that share groups fail to process."""

import logging
from collections.abc import Callable
from itertools import cycle
from typing import Final
from uuid import UUID

from exactlog.broker.topics.topic_registry import Topic, TopicRegistry
from exactlog.core.group.share.effects import WindowChanged
from exactlog.core.group.share.failures import FailedRange, FailureCause
from exactlog.core.model.metrics import Registry
from exactlog.storage.fault_points import FaultPoint
from exactlog.storage.rate_limited_log import RateLimitedLog

_logger = logging.getLogger(__name__)

LETTERS_BEFORE_APPEND: Final = FaultPoint(
    "share.letters.before_append", "the intent to write dead letters is committed; they are not appended"
)
LETTERS_AFTER_APPEND: Final = FaultPoint(
    "share.letters.after_append", "dead letters are committed; their records are not finished"
)

_WARNINGS_MAX: Final = 1000
"""For each interval of the log. It is high because, without dead letters, only the log identifies a failed record."""
_REASONS: Final = {
    FailureCause.REJECTED: "after a member's rejection",
    FailureCause.EXHAUSTED: "after share.delivery.count.limit attempts",
    FailureCause.EXPIRED: "that retention or a client deleted before the group was done",
}


class ShareFailures:
    """The failures since the broker started. A key is a group id, a topic id and a partition index.

    Attributes:
        blocked: the reason for each share partition whose last attempt to write dead letters has failed.
        on_letters_due: called when failed records have begun to wait for their dead letters.
    """

    def __init__(self, topics: TopicRegistry, metrics: Registry) -> None:
        self.blocked: dict[tuple[str, UUID, int], str] = {}
        self.on_letters_due: Callable[[tuple[str, UUID, int]], None] = lambda _: None
        self.letters = metrics.counter("exactlog_share_dead_letters_total", "Dead letters written.")
        self._counters = {
            FailureCause.REJECTED: metrics.counter("exactlog_share_rejected_total", "Records that a member rejected."),
            FailureCause.EXHAUSTED: metrics.counter("exactlog_share_exhausted_total", "Records at the delivery limit."),
            FailureCause.EXPIRED: metrics.counter("exactlog_share_expired_total", "Unfinished offsets deleted."),
        }
        metrics.gauge(
            "exactlog_share_dead_letters_blocked",
            "Partitions of share groups whose dead letters cannot be written.",
            read=lambda: len(self.blocked),
        )
        self._topics = topics
        self._expiring_topics: set[UUID] = set()
        self._warnings = RateLimitedLog(_logger, logging.WARNING)
        self._warning_keys = cycle(range(_WARNINGS_MAX))
        self._errors = RateLimitedLog(_logger, logging.ERROR)

    def report(self, effect: WindowChanged) -> None:
        """Handle failures that have just been committed."""
        for failed in effect.failed:
            self._counters[failed.cause].inc(len(failed.offsets))
            gets_letters = effect.has_dead_letters and failed.cause is not FailureCause.EXPIRED
            self.log(effect.share_partition, failed, gets_letters=gets_letters)
        if effect.has_dead_letters:
            self.on_letters_due(effect.share_partition)

    def log(self, key: tuple[str, UUID, int], failed: FailedRange, *, gets_letters: bool) -> None:
        """Log the offsets of failed records."""
        group_id, topic_id, index = key
        topic = self._topics.by_id(topic_id)
        if topic is None:
            return
        offsets = failed.offsets
        which = f"offset {offsets[0]}" if len(offsets) == 1 else f"offsets {offsets[0]} to {offsets[-1]}"
        action = "dead-letters" if gets_letters else "skips"
        message = f"share group {group_id!r} {action} {which} of {topic.name}-{index} {_REASONS[failed.cause]}"
        self._warnings.log(next(self._warning_keys), message)

    def log_expired_lock(self, group_id: str) -> None:
        """Log a slow attempt, because its job otherwise looks like one that a worker has failed."""
        self._warnings.log(
            group_id,
            f"share group {group_id!r}: a lock expired before the worker acknowledged its jobs, which counts as a "
            "failed attempt and can make the group's polls smaller. For slow jobs, raise "
            "share.record.lock.duration.ms, or lower max.poll.records",
        )

    def warn_of_retention(self, topic: Topic) -> None:
        """Warn once if a dead-letter topic deletes its letters."""
        config = topic.config
        if (config.retention_ms < 0 and config.retention_bytes < 0) or topic.topic_id in self._expiring_topics:
            return
        self._expiring_topics = {topic.topic_id, *filter(self._topics.by_id, self._expiring_topics)}
        _logger.warning(
            "the dead-letter topic %s has limited retention, so failed jobs will be deleted; to keep them, run "
            "`exactlog topic alter %s -c retention.ms=-1 -c retention.bytes=-1`",
            topic.name,
            topic.name,
        )

    def block(self, key: tuple[str, UUID, int], reason: str) -> None:
        """Report that dead letters cannot be written."""
        self.blocked[key] = reason
        group_id = key[0]
        self._errors.log(group_id, f"share group {group_id!r} cannot write dead letters, so its jobs wait: {reason}")
