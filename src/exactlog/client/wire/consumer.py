"""Consuming: repeated Fetch requests to partition leaders, up to end offsets or forever."""

import asyncio
from collections import defaultdict
from collections.abc import AsyncIterator, Iterable, Iterator, Mapping, Sequence
from typing import Final
from uuid import UUID

from exactlog.client.ports import (
    EARLIEST,
    ClientSettings,
    ConsumedRecord,
    DamagedBatchError,
    IsolationLevel,
    LogTruncatedError,
)
from exactlog.client.tasks import all_of
from exactlog.client.wire.admin import WireAdmin
from exactlog.client.wire.cluster import Cluster, Lane, TopicMetadata, pick_by_topic_id
from exactlog.client.wire.connection import WireConnection
from exactlog.client.wire.fetched_batches import FetchedBatch, judged_batches, visible_batches
from exactlog.client.wire.refusals import as_error_code, check, refusal
from exactlog.client.wire.retries import retry
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import (
    DecodeError,
    ExactlogError,
    NotFoundError,
    OffsetOutOfRangeError,
    UnavailableError,
)
from exactlog.core.model.ids import BrokerId, Offset, TopicPartition
from exactlog.core.protocol.api_keys import ApiKey
from exactlog.core.protocol.messages.fetch import (
    FetchPartition,
    FetchRequest,
    FetchResponse,
    FetchTopic,
    PartitionData,
)
from exactlog.core.record.batch_builder import NO_LEADER_EPOCH

_LAST_VERSION_WITH_NAMES: Final = 12
_FIRST_VERSION_WITH_LAST_EPOCH: Final = 12
_PARTITION_BYTES_MAX: Final = 1024 * 1024  # Kafka's max.partition.fetch.bytes: no partition starves another
_FETCH_BYTES_MIN: Final = 1

Fetched = dict[TopicPartition, PartitionData]
Failures = dict[TopicPartition, ExactlogError]


class WireConsumer:
    """Implements `Consumer.consume`."""

    def __init__(self, cluster: Cluster, admin: WireAdmin, settings: ClientSettings) -> None:
        self._cluster = cluster
        self._admin = admin
        self._settings = settings

    async def consume(
        self,
        starts: Mapping[TopicPartition, Offset],
        *,
        ends: Mapping[TopicPartition, Offset] | None = None,
        isolation: IsolationLevel = IsolationLevel.READ_UNCOMMITTED,
        include_control: bool = False,
    ) -> AsyncIterator[ConsumedRecord]:
        """See `Consumer`."""
        reading = Reading(
            self._cluster,
            self._admin,
            self._settings,
            starts,
            ends=ends or {},
            isolation=isolation,
            include_control=include_control,
        )
        while reading.places:
            for place, fetched in (await reading.fetch_round()).items():
                for found in reading.records(place, fetched):
                    yield found


class Reading:
    """One reader's positions and fetch loop.

    A position advances only past batches that were received. A partition with an unavailable leader does not stop the
    others, but it fails the read once the deadline has passed.

    Attributes:
        positions: the next offset of each partition, including those that have reached their end.
    """

    def __init__(
        self,
        cluster: Cluster,
        admin: WireAdmin,
        settings: ClientSettings,
        starts: Mapping[TopicPartition, Offset],
        *,
        ends: Mapping[TopicPartition, Offset],
        isolation: IsolationLevel,
        include_control: bool,
    ) -> None:
        self.positions = dict(starts)
        self._cluster = cluster
        self._admin = admin
        self._settings = settings
        self._ends = ends
        self._isolation = isolation
        self._include_control = include_control
        self._failing_since: dict[TopicPartition, float] = {}
        self._asked_at: dict[TopicPartition, Offset] = {}
        self._last_epochs: dict[TopicPartition, int] = {}  # of the last batch read; the broker checks it for truncation
        self._topic_ids: dict[str, UUID] = {}

    @property
    def places(self) -> list[TopicPartition]:
        """The partitions that have not reached their end."""
        ends = self._ends
        return [place for place, position in self.positions.items() if place not in ends or position < ends[place]]

    async def fetch_round(self) -> Fetched:
        """Fetch from all leaders, retrying until one responds. The result is empty if there are no new records."""
        places = self.places
        others = f" and {len(places) - 1} others" if len(places) > 1 else ""
        return await retry(f"fetch from {min(places)}{others}", self._attempt_round, self._settings)

    def records(self, place: TopicPartition, fetched: PartitionData) -> Iterator[ConsumedRecord]:
        """Yield the visible records of a response. The position passes each record when the next is requested."""
        end = self._ends.get(place)
        for batch, records in visible_batches(
            fetched.records or b"",
            fetched.aborted_transactions or (),
            place=place,
            from_offset=self.positions[place],
            isolation=self._isolation,
            include_control=self._include_control,
            end=_high_watermark(fetched),
            is_end_newer=self._has_seen_beyond(place, fetched),
        ):
            try:
                for record in records:
                    if end is None or record.offset < end:
                        yield ConsumedRecord(place, record, batch)
                        self.positions[place] = Offset(record.offset + 1)
            except DecodeError as error:
                raise DamagedBatchError(
                    f"{place}: the batch at offset {batch.base_offset}: {error}",
                    offset=batch.base_offset,
                    next_offset=batch.next_offset,
                ) from error
            behind = batch.next_offset if end is None else min(batch.next_offset, end)
            self._advance(place, behind, batch.leader_epoch)
            if self.positions[place] == end:
                break

    def batches(self, place: TopicPartition, fetched: PartitionData) -> Iterator[FetchedBatch]:
        """Yield the visible batches of a response. The position passes each batch when the next is requested.

        Batches are whole, so they may include records outside the requested range.
        """
        end = self._ends.get(place)
        for batch in judged_batches(
            fetched.records or b"",
            fetched.aborted_transactions or (),
            place=place,
            from_offset=self.positions[place],
            isolation=self._isolation,
            include_control=self._include_control,
            end=_high_watermark(fetched),
            is_end_newer=self._has_seen_beyond(place, fetched),
        ):
            behind = batch.header.next_offset if end is None else min(batch.header.next_offset, end)
            is_reached = end is None or batch.header.base_offset < end
            if batch.is_visible and is_reached and batch.header.next_offset > self.positions[place]:
                yield batch
            self._advance(place, behind, batch.header.leader_epoch)
            if self.positions[place] == end:
                return

    def _advance(self, place: TopicPartition, offset: Offset, leader_epoch: int) -> None:
        if offset >= self.positions[place]:
            self.positions[place] = offset
            self._last_epochs[place] = leader_epoch

    def _has_seen_beyond(self, place: TopicPartition, fetched: PartitionData) -> bool:
        """Return whether an earlier response had data at this position, none of which could be used.

        That data was already replicated, so this response's high watermark must cover it.
        """
        position = self.positions[place]
        was_asked = self._asked_at.get(place) == position
        if fetched.records:
            self._asked_at[place] = position
        return was_asked

    def _looked_until(self, fetched: PartitionData) -> int:
        """Return the exclusive end of the offsets that the broker could have returned."""
        is_committed_only = self._isolation is IsolationLevel.READ_COMMITTED
        return fetched.last_stable_offset if is_committed_only else fetched.high_watermark

    async def _attempt_round(self) -> Fetched:
        fetched: Fetched = {}
        failures: Failures = {}
        by_leader: defaultdict[BrokerId, list[TopicPartition]] = defaultdict(list)
        for place in self.places:
            try:
                by_leader[await self._cluster.leader_of(place)].append(place)
            except ExactlogError as error:
                failures[place] = error
        answers = (self._fetch_from(leader_id, places) for leader_id, places in by_leader.items())
        for leader_fetched, leader_failures in await all_of(answers):
            fetched |= leader_fetched
            failures |= leader_failures
        self._judge(fetched, failures)
        self._check_progress(fetched)
        return fetched

    def _check_progress(self, fetched: Fetched) -> None:
        """Raise a retryable error if the brokers have records to read but returned none.

        Kafka responds like this while reads from tiered storage are slow or throttled. An empty response therefore
        never advances a position.
        """
        if any(data.records for data in fetched.values()):
            return
        for place, data in fetched.items():
            if self.positions[place] < self._looked_until(data):
                raise UnavailableError(
                    f"{place}: the broker returned no records at offset {self.positions[place]}, although its log "
                    f"reaches offset {self._looked_until(data)}",
                    hint="reads from tiered storage may be slow or throttled; retry, or raise the client's deadline_ms",
                )

    def _judge(self, fetched: Fetched, failures: Failures) -> None:
        """Raise an error that is not retryable, has lasted past the deadline, or came without any successful fetch."""
        now = asyncio.get_running_loop().time()
        self._failing_since = {place: self._failing_since.get(place, now) for place in failures}
        for place, error in failures.items():
            if not error.retryable or not fetched:
                raise error
            if now - self._failing_since[place] > self._settings.deadline_ms / 1000:
                raise UnavailableError(f"{place}: gave up after {self._settings.deadline_ms} ms: {error}") from error

    async def _fetch_from(self, leader_id: BrokerId, places: Sequence[TopicPartition]) -> tuple[Fetched, Failures]:
        try:
            connection = await self._cluster.connection_to(leader_id, Lane.FETCH)
            topics = {place.topic: await self._cluster.topic(place.topic) for place in places}
            self._check_topic_ids(topics)
            answers = await self._fetch(connection, places, topics)
        except ExactlogError as error:
            for place in places:
                self._cluster.forget(place.topic)
            return {}, dict.fromkeys(places, error)
        good = {place: answer for place, answer in answers.items() if not answer.error_code}
        bad = {place: await self._refusal(place, answer) for place, answer in answers.items() if answer.error_code}
        for place, answer in good.items():
            if answer.diverging_epoch.end_offset >= 0:
                self._check_truncation(place, answer.diverging_epoch.end_offset)
        return good, bad

    def _check_topic_ids(self, topics: Mapping[str, TopicMetadata]) -> None:
        """Reject a recreated topic, because continuing at the old positions would skip its first records."""
        for name, topic in topics.items():
            if self._topic_ids.setdefault(name, topic.listing.topic_id) != topic.listing.topic_id:
                raise NotFoundError(
                    f"topic {name} was deleted and created again while it was being read",
                    kafka_error=ErrorCode.UNKNOWN_TOPIC_ID,
                    hint="read the new topic from its start",
                )

    def _check_truncation(self, place: TopicPartition, epoch_end: int) -> None:
        """Handle a leader whose log diverges from the last epoch read (KIP-595)."""
        if epoch_end < self.positions[place]:
            raise LogTruncatedError(place, offset=epoch_end, position=self.positions[place])
        self._last_epochs.pop(place, None)  # the logs agree up to the position; the leader only lacks that epoch

    async def _fetch(
        self, connection: WireConnection, places: Iterable[TopicPartition], topics: Mapping[str, TopicMetadata]
    ) -> Fetched:
        version = pick_by_topic_id(
            connection.versions, ApiKey.FETCH, topics.values(), names_until=_LAST_VERSION_WITH_NAMES
        )
        last_epochs = self._last_epochs if version >= _FIRST_VERSION_WITH_LAST_EPOCH else {}
        asked: defaultdict[str, list[FetchPartition]] = defaultdict(list)
        for place in places:
            asked[place.topic].append(
                FetchPartition(
                    partition=place.partition,
                    current_leader_epoch=topics[place.topic].leader_epoch(place.partition),
                    fetch_offset=self.positions[place],
                    last_fetched_epoch=last_epochs.get(place, NO_LEADER_EPOCH),
                    partition_max_bytes=_PARTITION_BYTES_MAX,
                )
            )
        request = FetchRequest(
            max_wait_ms=self._settings.fetch_wait_ms_max,
            min_bytes=_FETCH_BYTES_MIN,
            max_bytes=self._settings.fetch_bytes_max,
            isolation_level=self._isolation,
            topics=tuple(
                FetchTopic(topic=name, topic_id=topics[name].listing.topic_id, partitions=tuple(partitions))
                for name, partitions in asked.items()
            ),
        )
        timeout_ms = connection.request_timeout_ms + self._settings.fetch_wait_ms_max
        response = await connection.request(request, FetchResponse, version=version, timeout_ms=timeout_ms)
        check(response.error_code, f"{connection.address}: fetch")
        names = {topic.listing.topic_id: name for name, topic in topics.items()}
        answers = {
            TopicPartition(topic.topic or names.get(topic.topic_id, ""), partition.partition_index): partition
            for topic in response.responses
            for partition in topic.partitions
        }
        strange = answers.keys() - self.positions.keys()
        if strange:
            raise DecodeError(f"{connection.address}: the Fetch response has {min(strange)}, which was not requested")
        return answers

    async def _refusal(self, place: TopicPartition, answer: PartitionData) -> ExactlogError:
        self._cluster.forget(place.topic)
        if as_error_code(answer.error_code) is ErrorCode.OFFSET_OUT_OF_RANGE:
            position = self.positions[place]
            earliest = (await self._admin.list_offsets({place: EARLIEST}))[place].offset
            if earliest is not None and position < earliest:
                return OffsetOutOfRangeError(f"{place} at offset {position}", oldest=earliest)
            return refusal(answer.error_code, f"fetch from {place}", f"offset {position} is past the end of the log")
        return refusal(answer.error_code, f"fetch from {place}")


def _high_watermark(fetched: PartitionData) -> Offset | None:
    """Return the response's high watermark, or None if it has none."""
    return Offset(fetched.high_watermark) if fetched.high_watermark > 0 else None
