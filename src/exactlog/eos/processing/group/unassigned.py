"""Finds a subscribed topic that the group has assigned to no member.

With the classic protocol, the group's leader requests metadata just for the assignment. If that one request is denied,
librdkafka leaves the topic out and reports nothing. Its next refresh sees no change, so no rebalance follows.
"""

from collections.abc import Collection
from contextlib import closing
from math import inf
from time import monotonic
from typing import Final

from confluent_kafka import KafkaException

from exactlog.eos.runtime.admin import TopicAdmin

_CHECK_DELAY_S: Final = 10.0
"""A cooperative rebalance leaves its moving partitions without an owner until the next assignment."""


class UnassignedTopics:
    """Checks after an assignment that other members have the named topics of which this member has no partition."""

    def __init__(self, admin: TopicAdmin, group: str, subscriptions: Collection[str]) -> None:
        self._admin = admin
        self._group = group
        self._named = {each for each in subscriptions if not each.startswith("^")}
        self._elsewhere: set[str] = set()
        self._check_at = inf

    def note_assignment(self, own_topics: Collection[str]) -> None:
        self._elsewhere = self._named.difference(own_topics)
        self._check_at = monotonic() + _CHECK_DELAY_S

    def find(self) -> str | None:
        """Return an existing topic that no member reads, if a check is due. An undecided check is repeated later."""
        if not self._elsewhere or monotonic() < self._check_at:
            return None
        self._check_at = monotonic() + _CHECK_DELAY_S
        with closing(self._admin):
            assigned = self._admin.assigned_topics(self._group)
            if assigned is None:
                return None
            self._elsewhere -= assigned
            return next(filter(self._is_visible, sorted(self._elsewhere)), None)

    def _is_visible(self, topic: str) -> bool:
        try:
            self._admin.describe(topic)
        except KafkaException as error:  # the consumer itself reports a lasting denial, and notices a new topic
            if error.args[0].name() == "UNKNOWN_TOPIC_OR_PART":
                self._elsewhere.remove(topic)
            return False
        return True
