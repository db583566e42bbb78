"""Admin requests that list, describe and abort transactions (KIP-664)."""

from collections import defaultdict
from collections.abc import Collection, Iterable, Sequence
from itertools import batched
from typing import Final

from exactlog.client.arguments import check_collection, check_names, check_number, check_partitions
from exactlog.client.ports import ClientSettings
from exactlog.client.produced import ProducerIdentity
from exactlog.client.transactions import ActiveProducer, TransactionDescription, TransactionListing
from exactlog.client.wire.addresses import Address
from exactlog.client.wire.cluster import Cluster
from exactlog.client.wire.connection import BrokerConnection
from exactlog.client.wire.coordinators import Coordinators
from exactlog.client.wire.leaders import ask_leaders
from exactlog.client.wire.listings import list_from_brokers
from exactlog.client.wire.rejections import as_error_code, check, rejection
from exactlog.client.wire.retries import retry
from exactlog.client.wire.transaction_descriptions import (
    IDS_PER_REQUEST_MAX,
    describe_once,
    describe_with_coordinator,
)
from exactlog.core.model.authorization import Operation
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import KafkaError
from exactlog.core.model.ids import Offset, ProducerEpoch, ProducerId, TimestampMs, TopicPartition
from exactlog.core.model.topic_name import TRANSACTION_STATE
from exactlog.core.protocol.api_keys import ApiKey
from exactlog.core.protocol.messages import describe_producers
from exactlog.core.protocol.messages.describe_producers import (
    DescribeProducersRequest,
    DescribeProducersResponse,
    DescribeProducersTopic,
)
from exactlog.core.protocol.messages.init_producer_id import InitProducerIdRequest, InitProducerIdResponse
from exactlog.core.protocol.messages.list_transactions import ListTransactionsRequest, ListTransactionsResponse
from exactlog.core.protocol.messages.write_txn_markers import (
    WritableTxnMarker,
    WritableTxnMarkerTopic,
    WriteTxnMarkersRequest,
    WriteTxnMarkersResponse,
)
from exactlog.core.security.needs import on_cluster, on_topic, on_transactional_id

_FIRST_LIST_WITH_DURATION: Final = 1
_FIRST_LIST_WITH_PATTERN: Final = 2


class WireTransactionAdmin:
    """Implements `TransactionAdmin`."""

    def __init__(self, cluster: Cluster, coordinators: Coordinators, settings: ClientSettings) -> None:
        self._cluster = cluster
        self._coordinators = coordinators
        self._settings = settings

    async def list_transactions(
        self,
        *,
        states: Collection[str] = (),
        producer_ids: Collection[int] = (),
        open_for_ms_min: int | None = None,
        id_pattern: str | None = None,
    ) -> tuple[TransactionListing, ...]:
        """See `TransactionAdmin`."""
        check_collection("producer_ids", producer_ids)
        if open_for_ms_min is not None:
            check_number("open_for_ms_min", open_for_ms_min)
        what = "list transactions"
        at_least = 0 if open_for_ms_min is None else _FIRST_LIST_WITH_DURATION
        at_least = at_least if id_pattern is None else _FIRST_LIST_WITH_PATTERN
        request = ListTransactionsRequest(
            state_filters=check_names("states", states),
            producer_id_filters=tuple(producer_ids),
            duration_filter=-1 if open_for_ms_min is None else open_for_ms_min,
            transactional_id_pattern=id_pattern,
        )

        async def list_one(connection: BrokerConnection) -> ListTransactionsResponse:
            version = connection.versions.pick(ApiKey.LIST_TRANSACTIONS, at_least=at_least)
            response = await connection.request(request, ListTransactionsResponse, version=version)
            check(response.error_code, what)
            if response.unknown_state_filters:
                unknown = ", ".join(response.unknown_state_filters)
                raise rejection(ErrorCode.INVALID_REQUEST, what, f"the broker does not know the state {unknown}")
            for listed in response.transaction_states:
                self._coordinators.remember(listed.transactional_id, connection.address)
            return response

        async def attempt() -> tuple[TransactionListing, ...]:
            found: dict[str, TransactionListing] = {}
            for broker_id, response in (await list_from_brokers(self._cluster, TRANSACTION_STATE, list_one)).items():
                for listed in response.transaction_states:
                    transactional_id = listed.transactional_id
                    found[transactional_id] = TransactionListing(
                        transactional_id, ProducerId(listed.producer_id), listed.transaction_state, broker_id
                    )
            return tuple(found[transactional_id] for transactional_id in sorted(found))

        return await retry(what, attempt, self._settings)

    async def describe_transaction(self, transactional_id: str) -> TransactionDescription:
        """See `TransactionAdmin`."""
        return await describe_with_coordinator(self._coordinators, transactional_id, settings=self._settings)

    async def describe_transactions(self, transactional_ids: Collection[str]) -> dict[str, TransactionDescription]:
        """See `TransactionAdmin`."""
        transactional_ids = check_names("transactional_ids", transactional_ids)
        described: dict[str, TransactionDescription | None] = {}

        async def attempt() -> None:
            by_address: defaultdict[Address, list[str]] = defaultdict(list)
            for transactional_id in sorted(set(transactional_ids) - described.keys()):
                by_address[await self._coordinators.address(transactional_id)].append(transactional_id)
            for requested in by_address.values():
                for some in batched(requested, IDS_PER_REQUEST_MAX, strict=False):
                    described.update(await describe_once(self._coordinators, some))

        await retry("describe transactions", attempt, self._settings)
        return {transactional_id: found for transactional_id, found in sorted(described.items()) if found is not None}

    async def describe_producers(
        self, places: Collection[TopicPartition]
    ) -> dict[TopicPartition, tuple[ActiveProducer, ...]]:
        """See `TransactionAdmin`."""
        check_partitions("places", places)
        found: dict[TopicPartition, tuple[ActiveProducer, ...]] = {}

        async def query(connection: BrokerConnection, requested: Sequence[TopicPartition]) -> list[KafkaError]:
            version = connection.versions.pick(ApiKey.DESCRIBE_PRODUCERS)
            request = DescribeProducersRequest(topics=_topics_to_describe(requested))
            response = await connection.request(request, DescribeProducersResponse, version=version)
            errors = []
            for topic in response.topics:
                for partition in topic.partitions:
                    topic_partition = TopicPartition(topic.name, partition.partition_index)
                    if partition.error_code:
                        self._cluster.forget(topic_partition.topic)
                        what = f"describe the producers of {topic_partition}"
                        needs = [on_topic(Operation.READ, topic.name)]
                        errors.append(rejection(partition.error_code, what, partition.error_message, needs=needs))
                    else:
                        producers = map(_active_producer, partition.active_producers)
                        found[topic_partition] = tuple(sorted(producers, key=lambda producer: producer.producer_id))
            return errors

        await ask_leaders(self._cluster, "describe producers", places, found, query, settings=self._settings)
        return found

    async def fence_producers(self, transactional_id: str, *, timeout_ms: int) -> ProducerIdentity:
        """See `TransactionAdmin`."""
        check_number("timeout_ms", timeout_ms)
        what = f"fence the producer of {transactional_id}"
        request = InitProducerIdRequest(transactional_id=transactional_id, transaction_timeout_ms=timeout_ms)

        async def attempt() -> ProducerIdentity:
            connection = await self._coordinators.connection(transactional_id)
            version = connection.versions.pick(ApiKey.INIT_PRODUCER_ID)
            response = await self._coordinators.request(
                transactional_id, request, InitProducerIdResponse, version=version
            )
            needs = [on_transactional_id(Operation.WRITE, transactional_id)]
            self._coordinators.check(transactional_id, response.error_code, what, needs=needs)
            return ProducerIdentity(ProducerId(response.producer_id), ProducerEpoch(response.producer_epoch))

        return await retry(what, attempt, self._settings)

    async def write_abort_marker(
        self, place: TopicPartition, *, producer_id: int, producer_epoch: int, coordinator_epoch: int
    ) -> None:
        """See `TransactionAdmin`."""
        what = f"abort the transaction of producer {producer_id} in {place}"
        topic = WritableTxnMarkerTopic(name=place.topic, partition_indexes=(place.partition,))
        marker = WritableTxnMarker(
            producer_id=producer_id,
            producer_epoch=producer_epoch,
            transaction_result=False,
            topics=(topic,),
            coordinator_epoch=coordinator_epoch,
            transaction_version=0,  # the marker uses the records' epoch, without the bump of version 2
        )
        done: dict[TopicPartition, bool] = {}

        async def query(connection: BrokerConnection, _: Sequence[TopicPartition]) -> list[KafkaError]:
            version = connection.versions.pick(ApiKey.WRITE_TXN_MARKERS)
            request = WriteTxnMarkersRequest(markers=(marker,))
            response = await connection.request(request, WriteTxnMarkersResponse, version=version)
            errors = []
            for code, topic_partition in _marker_results(response):
                if as_error_code(code) is not ErrorCode.NONE:
                    self._cluster.forget(place.topic)
                    errors.append(rejection(code, what, needs=[on_cluster(Operation.ALTER)]))
                else:
                    done[topic_partition] = True
            return errors

        await ask_leaders(self._cluster, what, (place,), done, query, settings=self._settings)


def _topics_to_describe(topic_partitions: Iterable[TopicPartition]) -> tuple[DescribeProducersTopic, ...]:
    by_topic: defaultdict[str, list[int]] = defaultdict(list)
    for topic_partition in topic_partitions:
        by_topic[topic_partition.topic].append(topic_partition.partition)
    return tuple(DescribeProducersTopic(name=name, partition_indexes=tuple(found)) for name, found in by_topic.items())


def _active_producer(described: describe_producers.ActiveProducer) -> ActiveProducer:
    return ActiveProducer(
        producer_id=ProducerId(described.producer_id),
        producer_epoch=ProducerEpoch(described.producer_epoch),
        last_sequence=described.last_sequence if described.last_sequence >= 0 else None,
        last_timestamp_ms=TimestampMs(described.last_timestamp) if described.last_timestamp >= 0 else None,
        coordinator_epoch=described.coordinator_epoch if described.coordinator_epoch >= 0 else None,
        txn_start_offset=Offset(described.current_txn_start_offset)
        if described.current_txn_start_offset >= 0
        else None,
    )


def _marker_results(response: WriteTxnMarkersResponse) -> Iterable[tuple[int, TopicPartition]]:
    for marker in response.markers:
        for topic in marker.topics:
            for partition in topic.partitions:
                yield partition.error_code, TopicPartition(topic.name, partition.partition_index)
