"""Logs that a topic gets records which are already past its retention, whichever client writes them."""

import logging
from collections.abc import Iterable
from typing import Final
from uuid import UUID

from exactlog.broker.topics.topic_registry import Topic, TopicRegistry
from exactlog.core.log.expired_writes import expiry_warning, oldest_age_ms

_logger = logging.getLogger(__name__)

_WARNINGS_PER_CLEANUP: Final = 1_000


class ExpiredWrites:
    """The topics that this broker has warned of since its startup."""

    def __init__(self) -> None:
        self._warned: set[UUID] = set()

    def note(self, topics: TopicRegistry, topic: Topic, timestamps_ms: Iterable[int], *, now_ms: int) -> None:
        """Check the timestamps of a valid batch."""
        config = topic.config
        expires = "delete" in config.cleanup_policy and config.message_timestamp_type != "LogAppendTime"
        if not expires or topic.topic_id in self._warned:
            return
        if 0 <= config.retention_ms < oldest_age_ms(timestamps_ms, now_ms=now_ms):
            _logger.warning("%s", expiry_warning(topic.name, config.retention_ms))
            self._warned.add(topic.topic_id)
            if len(self._warned) % _WARNINGS_PER_CLEANUP == 0:
                self._warned = {each for each in self._warned if topics.by_id(each) is not None}
