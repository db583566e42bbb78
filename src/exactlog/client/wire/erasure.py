"""Requests the erasure of records, with exactlog's tagged fields of DeleteRecords."""

from collections.abc import Callable, Iterator, Sequence
from itertools import batched
from typing import Final

from msgspec.structs import replace

from exactlog.client.arguments import check_collection
from exactlog.client.ports import ClientSettings
from exactlog.client.wire.cluster import Cluster
from exactlog.client.wire.connection import BrokerConnection
from exactlog.client.wire.leaders import ask_leaders
from exactlog.client.wire.rejections import rejection, single_result
from exactlog.core.model.authorization import Operation
from exactlog.core.model.errors import KafkaError, UnsupportedError
from exactlog.core.model.ids import TopicPartition
from exactlog.core.protocol.api_keys import ApiKey
from exactlog.core.protocol.messages.delete_records import (
    CHECK_ERASURE,
    STILL_RUNNING,
    DeleteRecordsPartition,
    DeleteRecordsRequest,
    DeleteRecordsResponse,
    DeleteRecordsTopic,
    ErasureStatus,
    KeyErasure,
)
from exactlog.core.security.needs import on_topic

_TAGS_SINCE: Final = 2
ERASURES_PER_PASS: Final = 5_000
"""Half of the erasures that a broker accepts at a time."""
KEYS_PER_PASS: Final = 20_000
_KEY_BYTES_PER_PASS: Final = 2 * 1024 * 1024
"""Both keep a request within the broker's limits."""
_PROGRESS_MS: Final = 1_000


class WireErasure:
    """Implements the erasure methods of `Admin`."""

    def __init__(self, cluster: Cluster, settings: ClientSettings) -> None:
        self._cluster = cluster
        self._settings = settings

    async def check_erasure(self, topic_partition: TopicPartition) -> bool:
        """See `Admin`."""
        return not (await self._status(topic_partition, [CHECK_ERASURE])).is_cluster

    async def erase(self, topic_partition: TopicPartition, offset: int) -> int:
        """See `Admin`."""
        return await self._await_last(topic_partition, [offset])

    async def erase_all(self, topic_partition: TopicPartition, offsets: Sequence[int]) -> dict[int, int]:
        """See `Admin`."""
        check_collection("offsets", offsets)
        offsets = sorted(set(offsets))  # the broker returns each result only once
        counts = {}
        for together in batched(offsets, ERASURES_PER_PASS, strict=False):
            *others, last = together
            counts[last] = await self._await_last(topic_partition, together)
            # The others have normally ended too. An older or restarted broker starts them only now, and they share its
            # passes only if all are requested before any is awaited.
            for offset in others:
                counts[offset] = (await self._status(topic_partition, [offset], waits=False)).record_count
            for offset in others:
                if counts[offset] == STILL_RUNNING:
                    counts[offset] = await self.erase(topic_partition, offset)
        return counts

    async def apply_key_erasure(
        self, topic_partition: TopicPartition, erasure: KeyErasure, progress: Callable[[int], None] = lambda _: None
    ) -> ErasureStatus:
        """See `Admin`."""
        total = ErasureStatus(record_count=0)
        for keys in _passes(erasure.keys):
            part = DeleteRecordsPartition(
                partition_index=topic_partition.partition, key_erasure=replace(erasure, keys=keys)
            )
            while (
                status := await self._request(topic_partition, (part,), wait_ms_max=_PROGRESS_MS)
            ).record_count == STILL_RUNNING:
                progress(status.reached_offset)
            count, matches = total.record_count + status.record_count, total.matches + status.matches
            total = replace(status, record_count=count, matches=matches)
        return total

    async def _await_last(self, topic_partition: TopicPartition, offsets: Sequence[int]) -> int:
        while (count := (await self._status(topic_partition, offsets)).record_count) == STILL_RUNNING:
            pass  # the broker has waited before it responded
        return count

    async def _status(
        self, topic_partition: TopicPartition, offsets: Sequence[int], *, waits: bool = True
    ) -> ErasureStatus:
        """Start the erasures at some offsets, and return the status of the last."""
        wanted = tuple(
            DeleteRecordsPartition(partition_index=topic_partition.partition, erasure_offset=each) for each in offsets
        )
        return await self._request(
            topic_partition, wanted, wait_ms_max=self._settings.request_timeout_ms if waits else 0
        )

    async def _request(
        self, topic_partition: TopicPartition, wanted: tuple[DeleteRecordsPartition, ...], *, wait_ms_max: int
    ) -> ErasureStatus:
        """Send entries whose `offset` is 0, so that a broker that skips the tagged fields deletes nothing."""
        what, found = f"erase records of {topic_partition}", dict[TopicPartition, ErasureStatus]()
        is_by_key = wanted[0].key_erasure is not None
        topics = (DeleteRecordsTopic(name=topic_partition.topic, partitions=wanted),)
        request = DeleteRecordsRequest(
            topics=topics, timeout_ms=min(self._settings.request_timeout_ms // 2, wait_ms_max)
        )

        async def query(connection: BrokerConnection, _: Sequence[TopicPartition]) -> list[KafkaError]:
            version = connection.versions.pick(ApiKey.DELETE_RECORDS, at_least=_TAGS_SINCE)
            response = await connection.request(request, DeleteRecordsResponse, version=version)
            result = single_result(single_result(response.topics, what).partitions, what)
            if result.error_code:
                self._cluster.forget(topic_partition.topic)
                detail = None if result.erasure is None else result.erasure.error_message
                needs = [on_topic(Operation.DELETE, topic_partition.topic)]
                error = rejection(result.error_code, what, detail, needs=needs)
                if is_by_key and detail:
                    # A retry would start a new pass, and report it as running. So a slow failure would never end.
                    error.retryable = False
                return [error]
            if result.erasure is None:
                raise UnsupportedError(
                    f"cannot {what}: the broker cannot rewrite its log, which only a current exactlog broker does",
                    hint="on Apache Kafka, only a retention, or a tombstone in a compacted topic, removes records"
                    if is_by_key
                    else "on Apache Kafka, purge the journal and let the topic's retention delete its records",
                )
            found[topic_partition] = result.erasure
            return []

        await ask_leaders(self._cluster, what, [topic_partition], found, query, settings=self._settings)
        return found[topic_partition]


def _passes(keys: Sequence[bytes]) -> Iterator[tuple[bytes, ...]]:
    start = size = 0
    for index, key in enumerate(keys):
        if index > start and (index - start == KEYS_PER_PASS or size + len(key) > _KEY_BYTES_PER_PASS):
            yield tuple(keys[start:index])
            start, size = index, 0
        size += len(key)
    yield tuple(keys[start:])
