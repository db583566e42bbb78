"""Decides when a run with `follow=False` ends."""

from collections.abc import Sequence
from time import monotonic
from typing import Final

from confluent_kafka import Consumer, TopicPartition

from exactlog.core.model.errors import ConfigError
from exactlog.eos.consumer_state import PartitionKey
from exactlog.eos.processing.settings import selects
from exactlog.eos.processing.stable_offsets import stable_offsets

_REQUEST_TIMEOUT_S: Final = 10.0
_CHECK_INTERVAL_S: Final = 1.0


class InitialBacklog:
    """The records that the topics had when the run began. Any member of the group may commit them."""

    def __init__(self, consumer: Consumer, topics: Sequence[str]) -> None:
        self._ends: dict[PartitionKey, int] = {}
        self._next_check = 0.0
        existing = consumer.list_topics(timeout=_REQUEST_TIMEOUT_S).topics
        for wanted in topics:
            names = [name for name in existing if selects(wanted, name)]
            if not names:
                hint = f"Check its name. With ACLs, the user needs read on the topic {wanted}."
                raise ConfigError(f"there is no topic {wanted}, or it is hidden from this user", hint=hint)
            for partition in ((name, index) for name in names for index in existing[name].partitions):
                _, end = consumer.get_watermark_offsets(TopicPartition(*partition), _REQUEST_TIMEOUT_S)
                if end > 0:  # also if all records are deleted, because the group may not have read them
                    self._ends[partition] = end

    def is_consumed(self, consumer: Consumer, *, is_idle: bool) -> bool:
        """Return whether the group has committed the backlog. A busy processor checks only once a second."""
        if self._ends and (is_idle or monotonic() >= self._next_check):
            for each in stable_offsets(consumer, self._ends) or ():
                if each.offset >= self._ends[each.topic, each.partition]:
                    del self._ends[each.topic, each.partition]
            self._next_check = monotonic() + _CHECK_INTERVAL_S
        return not self._ends
