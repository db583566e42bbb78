"""Predicts the effect of a retention, a compaction, a trim or a deletion: the freed disk space, and what groups lose.

A forecast changes nothing, and needs no permission of its own. A fact that the broker withholds, or cannot supply in
time, is None and has a reason in `unknown`. Only a failure to connect or to log in is raised, because it would also
fail the change. Producers and consumers continue meanwhile, so the figures describe the moment of the call.
"""

import asyncio
import time
from bisect import bisect_right
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager
from typing import Final

from msgspec import Struct

from exactlog.client.ports import LATEST, AuthenticationError, Client, NoBrokerError
from exactlog.client.unread_losses import GroupLoss, Losses, find_losses
from exactlog.core.config.definition import InvalidConfig
from exactlog.core.config.topic_configs import validate_topic_config
from exactlog.core.log.retention import UNLIMITED, Retention, configured_retention
from exactlog.core.model.errors import ExactlogError
from exactlog.core.model.ids import TimestampMs, TopicPartition
from exactlog.core.protocol.messages.describe_log_dirs import PartitionSegments, TopicSegments

RETENTION_KEYS: Final = ("cleanup.policy", "retention.bytes", "retention.ms")
"""The settings that decide what retention deletes."""
_SEARCH_S_MAX: Final = 5.0

_Offsets = Mapping[TopicPartition, int]


class FreeingTrim(Struct, frozen=True, kw_only=True):
    """A trim to a time that also deletes the oldest remaining segments, and the total that it frees."""

    to_ms: int
    freed_bytes: int


class Room(Struct, kw_only=True):
    """The effect on a topic's segment files.

    Attributes:
        stored_bytes: their present size.
        freed_bytes: the size of those that the trim, or the next retention check, deletes.
        freed_in_ms: the longest time until those have left the disk.
        next_bytes: the size of the oldest remaining segment of each partition.
        next_in_ms: the time until `retention.ms` has freed all of those, unless they get newer records.
        next_after_bytes: the writes to a partition after which `retention.bytes` deletes its one.
        is_disk_full: whether the broker rejects those writes.
        trim: a trim that frees more, if nothing is freed or those segments hold records beyond the limit.
    """

    stored_bytes: int
    freed_bytes: int
    freed_in_ms: int
    next_bytes: int
    next_in_ms: int | None = None
    next_after_bytes: int | None = None
    is_disk_full: bool = False
    trim: FreeingTrim | None = None


class DeletionForecast(Struct, kw_only=True):
    """The expected effect of a change on one topic.

    Attributes:
        partitions: the partitions of a trim that leaves others alone.
        retention: the effective limits. It is None for a trim, and if they are unknown.
        is_only_compacted: whether `cleanup.policy` lacks `delete`, so that no retention has an effect.
        room: None if it is unknown, or if the topic has no retention.
        losses: what groups lose, sorted by name. Other groups may be named in `unknown`.
        compaction_losses: what they can lose to a compaction that the change turns on. It is None if it turns on none.
        unknown: a sentence for each fact that could not be found.
    """

    topic: str
    is_trim: bool
    partitions: Sequence[int] = ()
    retention: Retention | None = None
    is_only_compacted: bool = False
    room: Room | None = None
    losses: Sequence[GroupLoss] = ()
    compaction_losses: Sequence[GroupLoss] | None = None
    unknown: list[str] = []


async def forecast_trim(client: Client, topic: str, offsets: _Offsets) -> DeletionForecast:
    """Predict the effect of deleting the records below an offset in some partitions of a topic."""
    forecaster = _Forecaster(client, DeletionForecast(topic=topic, is_trim=True))
    async with forecaster.finding("The freed disk space"):
        await forecaster.measure_trim(offsets)
    forecaster.forecast.losses = await forecaster.find_losses(offsets, offsets)
    return forecaster.forecast


async def forecast_deletion(client: Client, topic: str) -> DeletionForecast:
    """Predict what groups lose if a topic is deleted. The result has no `room`."""
    forecaster = _Forecaster(client, DeletionForecast(topic=topic, is_trim=True))
    forecaster.forecast.losses = await forecaster.find_losses_of_all()
    return forecaster.forecast


async def forecast_retention(
    client: Client, topic: str, changes: Mapping[str, str | None], *, with_losses: bool = True
) -> DeletionForecast:
    """Predict the effect of a topic's retention after `changes`, in which None restores a key's default.

    Without changes, this describes the present retention. Finding the losses takes a request for each group.
    """
    forecaster = _Forecaster(client, DeletionForecast(topic=topic, is_trim=False))
    async with forecaster.finding("The effect on disk space and groups"):
        await forecaster.find_retention(changes)
    retention = forecaster.forecast.retention
    if retention is not None and retention != UNLIMITED:
        cuts = None
        async with forecaster.finding("The effect on disk space and groups"):
            cuts = await forecaster.measure_retention(retention)
        if cuts is not None and with_losses:  # type: ignore[redundant-expr]  # `finding` catches errors
            forecaster.forecast.losses = await forecaster.find_losses(*cuts, retention_ms=retention.ms)
    if forecaster.forecast.compaction_losses is not None and with_losses:
        forecaster.forecast.compaction_losses = await forecaster.find_losses_of_all()
    return forecaster.forecast


class _UnknownError(Exception):
    """The broker did not report a fact. The message is the reason."""


class _Forecaster:
    """Fills in one forecast."""

    def __init__(self, client: Client, forecast: DeletionForecast) -> None:
        self.forecast = forecast
        self._client = client
        self._topic = forecast.topic
        self._sees_all_groups: bool | None = None

    @asynccontextmanager
    async def finding(self, subject: str) -> AsyncIterator[None]:
        """Limit a step to the client's deadline, and record a failure as an unknown fact."""
        try:
            async with asyncio.timeout(self._client.deadline_s):
                yield
        except NoBrokerError, AuthenticationError:
            raise
        except (ExactlogError, _UnknownError, TimeoutError) as error:
            self.forecast.unknown.append(f"{subject} is unknown: {str(error) or 'the broker did not respond in time'}.")

    async def find_retention(self, changes: Mapping[str, str | None]) -> None:
        current = {each.name: each for each in (await self._client.describe_topic(self._topic)).configs}
        values = {}
        for key in RETENTION_KEYS:
            value = changes.get(key)
            if value is None and key in current:
                is_restored = key in changes and not current[key].is_default
                value = await self._client.describe_broker_config(f"log.{key}") if is_restored else current[key].value
            if value is None:
                raise _UnknownError(f"the broker does not show its default {key}")
            values[key] = value
        config = validate_topic_config(values)
        if isinstance(config, InvalidConfig):
            raise _UnknownError(config.reason)
        self.forecast.retention = configured_retention(config)
        self.forecast.is_only_compacted = "delete" not in config.cleanup_policy
        was_compacted = "cleanup.policy" in current and "compact" in (current["cleanup.policy"].value or "")
        if "compact" in config.cleanup_policy and not was_compacted:
            self.forecast.compaction_losses = ()

    async def measure_trim(self, offsets: _Offsets) -> None:
        stored, by_key = await self._segments()
        chosen = {key: each for key, each in by_key.items() if key in offsets}
        if len(chosen) < len(by_key):
            self.forecast.partitions = sorted(key.partition for key in chosen)
        counts = {key: bisect_right(each.end_offsets, offsets[key]) for key, each in chosen.items()}
        room = self.forecast.room = _room(chosen, counts, freed_in_ms=stored.delete_delay_ms)
        room.stored_bytes = sum(sum(each.sizes) for each in by_key.values())
        split = {key: count for key, count in counts.items() if offsets[key] > _start_of(chosen[key], count)}
        room.trim = await self._freeing_trim(chosen, split)

    async def measure_retention(self, retention: Retention) -> tuple[_Offsets, _Offsets]:
        """Return the log starts after the next check, and after the segments that are partly beyond the limit."""
        try:
            stored, by_key = await self._segments()
        except _UnknownError as error:
            if retention.ms is None:
                raise
            self.forecast.unknown.append(f"The freed disk space is unknown: {error}.")
            if retention.bytes_max is not None:
                self.forecast.unknown.append("The effect of retention.bytes on groups is unknown too.")
            expired = await self._offsets_at(time.time_ns() // 1_000_000 - retention.ms, await self._partitions())
            return dict.fromkeys(expired, 0), expired
        counts = {key: _count_removable(each, retention, stored) for key, each in by_key.items()}
        room = _room(by_key, counts, freed_in_ms=stored.check_interval_ms + stored.delete_delay_ms)
        self.forecast.room = room
        starts = {key: _start_of(by_key[key], count) for key, count in counts.items()}
        kept = {key: count for key, count in counts.items() if count < len(by_key[key].sizes)}
        overdue = set()
        if retention.ms is not None and kept:
            if (newest_ms := max(by_key[key].newest_ms[count] for key, count in kept.items())) >= 0:
                room.next_in_ms = newest_ms + retention.ms - stored.now_ms + room.freed_in_ms
            first_unexpired = await self._offsets_at(stored.now_ms - retention.ms, list(kept))
            overdue = {key for key in kept if first_unexpired[key] > starts[key]}
        if retention.bytes_max is not None and kept:
            later = {key: sum(by_key[key].sizes[count + 1 :]) for key, count in kept.items()}
            room.next_after_bytes = retention.bytes_max - min(later.values())
            room.is_disk_full = stored.is_disk_full
            overdue |= {key for key in kept if later[key] + by_key[key].sizes[kept[key]] > retention.bytes_max}
        wanted = {key: kept[key] for key in overdue} if room.freed_bytes else kept
        room.trim = await self._freeing_trim(by_key, wanted)
        return starts, starts | {key: by_key[key].end_offsets[kept[key]] for key in overdue}

    async def find_losses(
        self, starts: _Offsets, later_starts: _Offsets, *, retention_ms: int | None = None
    ) -> Sequence[GroupLoss]:
        if retention_ms is None and not any(later_starts.values()):
            return ()
        found = Losses((), ())
        async with self.finding("The effect on groups"):
            search_s = min(_SEARCH_S_MAX, self._client.deadline_s / 3)
            found = await find_losses(self._client, starts, later_starts, retention_ms=retention_ms, search_s=search_s)
            unknown = [*self.forecast.unknown, *found.unknown]
            if not self._sees_all_groups:
                unknown.append("The effect on any group that you may not describe is unknown.")
            self.forecast.unknown = list(dict.fromkeys(unknown))
        return found.losses

    async def find_losses_of_all(self) -> Sequence[GroupLoss]:
        """Return what groups lose with all of the topic's records."""
        ends = {}
        async with self.finding("The effect on groups"):
            if self._sees_all_groups is None:
                _, self._sees_all_groups = await self._client.describe_segments(self._topic)
            listed = await self._client.list_offsets(dict.fromkeys(await self._partitions(), LATEST))
            ends = {key: each.offset or 0 for key, each in listed.items()}
        return await self.find_losses(ends, ends)

    async def _segments(self) -> tuple[TopicSegments, dict[TopicPartition, PartitionSegments]]:
        stored, self._sees_all_groups = await self._client.describe_segments(self._topic)
        if stored is None:
            raise _UnknownError("the broker does not list the topic's segments")
        return stored, {TopicPartition(self._topic, each.partition_index): each for each in stored.partitions}

    async def _partitions(self) -> list[TopicPartition]:
        described = await self._client.describe_topic(self._topic, configs="none")
        return [TopicPartition(self._topic, each.partition) for each in described.partitions]

    async def _offsets_at(self, time_ms: int, keys: Sequence[TopicPartition]) -> _Offsets:
        """Return each partition's first offset at or after a time, or its end if all records are older."""
        ends = await self._client.list_offsets(dict.fromkeys(keys, LATEST))
        found = await self._client.list_offsets(dict.fromkeys(keys, TimestampMs(max(0, time_ms))))
        return {key: (ends[key].offset or 0) if each.offset is None else each.offset for key, each in found.items()}

    async def _freeing_trim(
        self, by_key: Mapping[TopicPartition, PartitionSegments], indexes: Mapping[TopicPartition, int]
    ) -> FreeingTrim | None:
        """Return the earliest trim to a time that deletes the segment at each of these indexes."""
        times_ms = [each for key, index in indexes.items() for each in by_key[key].newest_ms[: index + 1]]
        if not times_ms or self.forecast.room is None:
            return None
        to_ms = max(times_ms) + 1
        offsets = await self._offsets_at(to_ms, list(by_key))
        freed = sum(sum(each.sizes[: bisect_right(each.end_offsets, offsets[key])]) for key, each in by_key.items())
        return FreeingTrim(to_ms=to_ms, freed_bytes=freed) if freed > self.forecast.room.freed_bytes else None


def _count_removable(segments: PartitionSegments, retention: Retention, stored: TopicSegments) -> int:
    cutoff_ms = 0 if retention.ms is None else stored.now_ms - retention.ms
    return retention.count_removable(segments.sizes, lambda index: 0 <= segments.newest_ms[index] < cutoff_ms)


def _start_of(segments: PartitionSegments, removed_count: int) -> int:
    """Return the first offset that remains after the oldest segments are deleted."""
    return segments.end_offsets[removed_count - 1] if removed_count else segments.start_offset


def _room(
    by_key: Mapping[TopicPartition, PartitionSegments], counts: Mapping[TopicPartition, int], *, freed_in_ms: int
) -> Room:
    return Room(
        stored_bytes=sum(sum(each.sizes) for each in by_key.values()),
        freed_bytes=sum(sum(by_key[key].sizes[:count]) for key, count in counts.items()),
        freed_in_ms=freed_in_ms,
        next_bytes=sum(sum(by_key[key].sizes[count : count + 1]) for key, count in counts.items()),
    )
