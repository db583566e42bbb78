"""Keeps the recent traffic of each topic and the lag of each group, for the console's charts."""

import math
from array import array
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from itertools import chain, islice, zip_longest
from typing import TYPE_CHECKING, Final
from uuid import UUID

from exactlog.broker.services import BrokerServices
from exactlog.broker.topics.topic_registry import Topic
from exactlog.core.group.committed_offsets import Group
from exactlog.core.group.consumer_group import ConsumerGroup
from exactlog.core.group.shard import GroupShard
from exactlog.core.model.ids import TopicPartition
from exactlog.http.activity import SAMPLES_MAX
from exactlog.storage.partition.partition_log import PartitionLog

if TYPE_CHECKING:
    from exactlog.core.group.share.state import ShareGroup

_PartitionLag = Callable[[Topic, PartitionLog], int]

INTERVAL_MS: Final = 5_000
SERIES_MAX: Final = 10_000
"""The number of topics, and of groups, that have a chart. Each takes about a kilobyte."""
_STEPS_PER_TURN: Final = 50


class Series:
    """The last `SAMPLES_MAX` values of one topic or group.

    Attributes:
        topics: the topics that the values cover. Only a user who may describe them all may see the values.
    """

    __slots__ = ("_values", "topics")

    def __init__(self) -> None:
        self._values = array("f", [math.nan]) * SAMPLES_MAX
        self.topics: tuple[str, ...] = ()

    def add(self, value: float) -> None:
        """Replace the oldest value. NaN means unknown."""
        self._values = self._values[1:] + array("f", [value])

    def values(self) -> list[float | None]:
        return [None if math.isnan(each) else each for each in self._values]


class Trends:
    """Samples in short steps, so that many topics and groups delay no request. It opens no partition.

    Attributes:
        traffic: offsets per second, by topic id.
        lag: the offsets up to the high watermark, by group. So it grows while a group waits for a transaction.
    """

    def __init__(self, services: BrokerServices) -> None:
        self.traffic: dict[UUID, Series] = {}
        self.lag: dict[str, Series] = {}
        self._services = services
        self._totals: Mapping[UUID, int] = {}
        self._sampled_ms = services.clock.monotonic_ms()
        if not services.is_follower:
            services.timers.set(self, INTERVAL_MS, self._begin)

    def _begin(self) -> None:
        self._continue(self._sample())

    def _continue(self, steps: Iterator[None]) -> None:
        if len(list(islice(steps, _STEPS_PER_TURN))) == _STEPS_PER_TURN:
            self._services.timers.set(self, 1, lambda: self._continue(steps))
        else:
            elapsed_ms = self._services.clock.monotonic_ms() - self._sampled_ms
            self._services.timers.set(self, max(1, INTERVAL_MS - elapsed_ms), self._begin)

    def _sample(self) -> Iterator[None]:
        yield from self._sample_topics()
        yield from self._sample_groups()

    def _sample_topics(self) -> Iterator[None]:
        registry = self._services.topics
        now_ms = self._services.clock.monotonic_ms()
        seconds = max(1, now_ms - self._sampled_ms) / 1000
        self._sampled_ms = now_ms
        totals: Counter[UUID] = Counter()
        kept = {}
        for topic in list(registry.topics())[:SERIES_MAX]:
            key = topic.topic_id
            for index in range(topic.partition_count):
                if (log := registry.open_partition(topic.name, index)) is not None:
                    totals[key] += log.committed.end_offset - log.committed.opened_end_offset
            kept[key] = self.traffic.get(key) or Series()
            kept[key].add(max(0, totals[key] - self._totals.get(key, 0)) / seconds)
            yield
        self._totals = totals
        self.traffic = kept

    def _sample_groups(self) -> Iterator[None]:
        kept: dict[str, Series] = {}
        for runner in list(self._services.groups.runners()):
            for group_id, topics, lag_of in islice(self._groups_of(runner.machine), SERIES_MAX - len(kept)):
                series = self.lag.get(group_id)
                if series is None or not topics.issuperset(series.topics):  # older values would cover another topic
                    series = Series()
                series.topics = tuple(topics)
                series.add(sum(self._lag_in(name, lag_of) for name in topics))
                kept[group_id] = series
                yield
        self.lag = kept

    def _groups_of(self, shard: GroupShard) -> Iterator[tuple[str, set[str], _PartitionLag]]:
        """Yield each group's id, its topics, and the function for its lag."""
        for group in [] if shard.shares is None else list(shard.shares.groups.values()):
            topics = filter(None, map(self._services.topics.by_id, group.windows))
            yield group.group_id, {topic.name for topic in topics}, partial(_share_lag, group)
        for group_id, subscribed in _subscriptions(shard):
            offsets = {key: each.offset for key, each in shard.offsets(group_id).items()}
            yield group_id, subscribed | {key.topic for key in offsets}, partial(_consumer_lag, offsets)

    def _lag_in(self, name: str, lag_of: _PartitionLag) -> float:
        """Return the lag in a topic, or NaN if a partition is closed."""
        topic = self._services.topics.by_name(name)
        if topic is None:
            return 0
        lag = 0
        for index in range(topic.partition_count):
            log = self._services.topics.open_partition(name, index)
            if log is None:
                return math.nan
            lag += lag_of(topic, log)
        return lag


def _consumer_lag(offsets: Mapping[TopicPartition, int], _: Topic, log: PartitionLog) -> int:
    """Without a commit, all of a partition counts."""
    position = max(offsets.get(log.topic_partition, 0), log.log_start_offset)
    return max(0, log.high_watermark - position)


def _share_lag(group: "ShareGroup", topic: Topic, log: PartitionLog) -> int:
    """An added partition gets its window within seconds, even without workers."""
    window = group.windows.get(topic.topic_id, {}).get(log.topic_partition.partition)
    return 0 if window is None else window.lag(log.log_start_offset, log.high_watermark)


def _subscriptions(shard: GroupShard) -> Iterator[tuple[str, set[str]]]:
    """Yield each group's id and subscribed topics. The shard may change between two items.

    Groups with members come first, and then the newest, so that abandoned ones do not use up the charts.
    """
    classics: list[Group] = list(shard.classic_groups)
    consumers: list[Group] = list(shard.consumer_groups)
    running = [each for each in chain(classics, consumers) if each.members]
    others = (each for pair in zip_longest(reversed(classics), reversed(consumers)) for each in pair)
    for group in chain(running, (each for each in others if each is not None and not each.members)):
        if isinstance(group, ConsumerGroup):
            yield group.group_id, {name for each in group.subscribers for name in each.topics(group.matches)}
        else:
            yield group.group_id, set(group.subscribed_topics() or ())
