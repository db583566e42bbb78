"""Writes in one transaction, from the process that began it or from another.

Below level 2 of the feature `transaction.version`, the client adds partitions and groups to the transaction before
writing to them (KIP-98). From level 2, the write adds them (KIP-890). Processes can share a transaction because adding
is idempotent and needs only the transactional id, producer id and epoch.
"""

import asyncio
import contextlib
from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Final

from exactlog.client.arguments import INT32_MAX, check_integer, check_offsets, check_text, check_write
from exactlog.client.groups import CommittedOffset
from exactlog.client.ports import ACKS_ALL, ClientSettings
from exactlog.client.produced import ProducedRecord
from exactlog.client.transactions import (
    TOO_LARGE,
    ProducerFencedError,
    SequenceConflictError,
    SharedTransaction,
    TransactionFailedError,
    TransactionStateError,
)
from exactlog.client.wire.broker_versions import VERSION_MAX, BrokerVersions
from exactlog.client.wire.cluster import Cluster
from exactlog.client.wire.coordinators import Coordinators
from exactlog.client.wire.offsets import committed_offsets
from exactlog.client.wire.produce_exchange import FIRST_VERSION_WITH_ZSTD, detail_of, exchange_produce
from exactlog.client.wire.producer import IdempotentSession
from exactlog.client.wire.record_distributor import RecordDistributor
from exactlog.client.wire.rejections import as_error_code
from exactlog.client.wire.retries import retry
from exactlog.client.wire.transaction_rejections import check_transaction, transaction_error
from exactlog.core.codec.compression import Compression
from exactlog.core.codec.wire_types import Buffer
from exactlog.core.model.authorization import Operation
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import ExactlogError, KafkaError
from exactlog.core.model.ids import Offset, TopicPartition
from exactlog.core.model.sequences import add_to_sequence
from exactlog.core.protocol.api_keys import ApiKey
from exactlog.core.protocol.messages.add_offsets_to_txn import AddOffsetsToTxnRequest, AddOffsetsToTxnResponse
from exactlog.core.protocol.messages.add_partitions_to_txn import (
    AddPartitionsToTxnRequest,
    AddPartitionsToTxnResponse,
    AddPartitionsToTxnTopic,
)
from exactlog.core.protocol.messages.produce import PartitionProduceData
from exactlog.core.protocol.messages.txn_offset_commit import (
    TxnOffsetCommitRequest,
    TxnOffsetCommitRequestPartition,
    TxnOffsetCommitRequestTopic,
    TxnOffsetCommitResponse,
)
from exactlog.core.record.batch_builder import NewRecord, build_batch
from exactlog.core.record.batch_format import decode_header
from exactlog.core.security.needs import Need, on_group, on_topic, on_transactional_id

ADDS_BY_WRITING: Final = 2
"""The first level of `transaction.version` at which a write adds its partition to the transaction."""

_TRANSACTION_VERSION: Final = "transaction.version"
_NEEDED_FOR_ADDING_BY_WRITING: Final = {ApiKey.END_TXN: 5, ApiKey.TXN_OFFSET_COMMIT: 5, ApiKey.PRODUCE: 12}
_FIRST_PRODUCE: Final = 3
_LAST_ADD_PARTITIONS_OF_CLIENTS: Final = 3
_FIRST_OFFSET_COMMIT_WITH_MEMBERS: Final = 3
_LAST_OFFSET_COMMIT_WITH_NAMES: Final = 5


def transaction_version_of(versions: BrokerVersions) -> int:
    """Return the cluster's finalized `transaction.version`, lowered if the broker lacks its APIs."""
    level = versions.finalized.get(_TRANSACTION_VERSION, 0)
    if level < ADDS_BY_WRITING:
        return level
    served = versions.served
    is_served = all(
        key in served and served[key].highest >= needed for key, needed in _NEEDED_FOR_ADDING_BY_WRITING.items()
    )
    return ADDS_BY_WRITING if is_served else ADDS_BY_WRITING - 1


class WireTransactionPart:
    """Implements `TransactionPart` for one transaction.

    Attributes:
        failure: the first error of a write. Once it is set, the transaction can only be aborted.
        has_written: whether a request was sent that may have started the transaction on the coordinator.
    """

    def __init__(
        self,
        cluster: Cluster,
        groups: Coordinators,
        transactions: Coordinators,
        settings: ClientSettings,
        transaction: SharedTransaction,
        *,
        session: IdempotentSession | None = None,
        distributor: RecordDistributor | None = None,
    ) -> None:
        self.transaction = transaction
        self.failure: ExactlogError | None = None
        self.has_written = False
        self._cluster = cluster
        self._groups = groups
        self._transactions = transactions
        self._settings = settings
        self._session = session or IdempotentSession(transaction.identity)
        self._distributor = distributor or RecordDistributor(cluster, settings)
        self._added: set[TopicPartition] = set()
        self._add_lock = asyncio.Lock()
        self._calls_in_flight = 0
        self._is_over = False

    @property
    def is_busy(self) -> bool:
        """Whether a call is in progress."""
        return self._calls_in_flight > 0

    @property
    def reserves_next_epoch(self) -> bool:
        """Whether an abort at the next epoch can only be this transaction's, and not one of a later producer.

        That holds if the coordinator has certainly begun this transaction, or if every abort bumps the epoch.
        """
        return self._adds_by_writing or bool(self._added)

    def end(self) -> None:
        """Reject all further writes."""
        self._is_over = True

    def fail(self, error: ExactlogError) -> None:
        """Record the first failure, after which the transaction can only be aborted."""
        if self.failure is None:
            self.failure = error

    async def produce(
        self,
        topic: str,
        records: Sequence[NewRecord],
        *,
        partition: int | None = None,
        compression: Compression = Compression.NONE,
    ) -> tuple[ProducedRecord, ...]:
        """See `TransactionPart`."""
        check_write(topic, partition, records, compression)

        async def produce_batch(topic_partition: TopicPartition, batch: Sequence[NewRecord]) -> Offset | None:
            return await self._append(topic_partition, batch, compression)

        with self._tracking_call():
            return await self._distributor.produce(
                topic, records, produce_batch, partition=partition, prepare=self._add_partitions
            )

    async def send_batch(self, place: TopicPartition, batch: Buffer) -> Offset | None:
        """See `TransactionPart`."""
        compression = decode_header(batch).compression
        with self._tracking_call():
            await self._add_partitions([place])
            try:
                return await self._send(place, batch, compression)
            except KafkaError as error:
                if error.kafka_error not in TOO_LARGE:
                    raise
                too_large = error
        raise too_large

    async def stable_offsets(self, group_id: str) -> dict[TopicPartition, CommittedOffset]:
        """See `TransactionPart`."""
        what = f"list the offsets of group {group_id}"
        return await retry(
            what, lambda: committed_offsets(self._groups, group_id, what=what, is_stable=True), self._settings
        )

    async def send_offsets(
        self,
        group_id: str,
        offsets: Mapping[TopicPartition, Offset],
        *,
        member_id: str = "",
        generation_id: int = -1,
        group_instance_id: str | None = None,
        metadata: str = "",
    ) -> None:
        """See `TransactionPart`."""
        check_offsets(offsets)
        check_integer("generation_id", generation_id, lowest=-1, highest=INT32_MAX)
        for name, text in (("group_id", group_id), ("member_id", member_id), ("metadata", metadata)):
            check_text(name, text)
        if not offsets:
            return
        request = TxnOffsetCommitRequest(
            transactional_id=self.transaction.transactional_id,
            group_id=group_id,
            producer_id=self.transaction.producer_id,
            producer_epoch=self.transaction.producer_epoch,
            member_id=member_id,
            generation_id_or_member_epoch=generation_id,
            group_instance_id=group_instance_id,
            topics=_offsets_by_topic(offsets, metadata),
        )
        is_member = bool(member_id) or generation_id >= 0 or group_instance_id is not None
        with self._tracking_call():
            if not self._adds_by_writing:
                await self._add_offsets(group_id)
            await self._commit_offsets(group_id, request, is_member=is_member)

    @contextlib.contextmanager
    def _tracking_call(self) -> Iterator[None]:
        """Track one call. Any error or cancellation in it fails the transaction."""
        if self._is_over:
            raise TransactionStateError("the transaction has ended", hint="begin a new one")
        if self.failure is not None:
            raise failed(self.failure)
        self._calls_in_flight += 1
        try:
            yield
        except ExactlogError as error:
            self.fail(error)
            raise
        except BaseException as error:
            self.fail(TransactionFailedError(f"a write was interrupted: {error!r}"))
            raise
        finally:
            self._calls_in_flight -= 1

    @property
    def _adds_by_writing(self) -> bool:
        return self.transaction.transaction_version >= ADDS_BY_WRITING

    # --- records ---------------------------------------------------------------------------------------------

    async def _append(
        self, topic_partition: TopicPartition, records: Sequence[NewRecord], compression: Compression
    ) -> Offset | None:
        session = self._session
        batch = build_batch(
            records,
            compression=compression,
            producer_id=session.identity.producer_id,
            producer_epoch=session.identity.producer_epoch,
            base_sequence=session.next_sequences[topic_partition],
            is_transactional=True,
        )
        base_offset = await self._send(topic_partition, batch, compression)
        session.next_sequences[topic_partition] = add_to_sequence(session.next_sequences[topic_partition], len(records))
        return base_offset

    async def _send(self, topic_partition: TopicPartition, batch: Buffer, compression: Compression) -> Offset | None:
        first_capable = FIRST_VERSION_WITH_ZSTD if compression is Compression.ZSTD else _FIRST_PRODUCE
        first_adding = _NEEDED_FOR_ADDING_BY_WRITING[ApiKey.PRODUCE]

        async def attempt() -> Offset | None:
            leader_id = await self._cluster.leader_of(topic_partition)
            connection = await self._cluster.connection_to(leader_id)
            topic = await self._cluster.topic(topic_partition.topic)
            self.has_written = True
            try:
                response = await exchange_produce(
                    connection,
                    topic,
                    PartitionProduceData(index=topic_partition.partition, records=batch),
                    acks=ACKS_ALL,
                    timeout_ms=self._settings.request_timeout_ms,
                    at_least=first_adding if self._adds_by_writing else first_capable,
                    at_most=VERSION_MAX if self._adds_by_writing else first_adding - 1,
                    transactional_id=self.transaction.transactional_id,
                )
            except ExactlogError:
                self._cluster.forget(topic_partition.topic)
                raise
            assert response is not None, "acks=all always gets a response"
            code = as_error_code(response.error_code)
            if code is ErrorCode.DUPLICATE_SEQUENCE_NUMBER:
                return None  # an earlier attempt appended it, and the broker no longer has its offset
            if code is not ErrorCode.NONE:
                if code not in {ErrorCode.CONCURRENT_TRANSACTIONS, ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER}:
                    self._cluster.forget(topic_partition.topic)
                what, needs = (
                    f"produce to {topic_partition}",
                    self._needs(on_topic(Operation.WRITE, topic_partition.topic)),
                )
                error = transaction_error(response.error_code, what, detail_of(response), needs=needs)
                if code is ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER:
                    raise SequenceConflictError(str(error), hint=error.hint)
                raise error
            return Offset(response.base_offset)

        return await retry(f"produce to {topic_partition}", attempt, self._settings)

    async def _add_partitions(self, topic_partitions: Collection[TopicPartition]) -> None:
        """Register new partitions with the coordinator, unless the write itself does that."""
        if self._adds_by_writing:
            return
        async with self._add_lock:
            new = sorted(set(topic_partitions) - self._added)
            if not new:
                return
            transaction = self.transaction
            request = AddPartitionsToTxnRequest(
                v3_and_below_transactional_id=transaction.transactional_id,
                v3_and_below_producer_id=transaction.producer_id,
                v3_and_below_producer_epoch=transaction.producer_epoch,
                v3_and_below_topics=_partitions_by_topic(new),
            )

            async def attempt() -> None:
                connection = await self._transactions.connection(transaction.transactional_id)
                version = connection.versions.pick(
                    ApiKey.ADD_PARTITIONS_TO_TXN, at_most=_LAST_ADD_PARTITIONS_OF_CLIENTS
                )
                self.has_written = True
                response = await self._transactions.request(
                    transaction.transactional_id, request, AddPartitionsToTxnResponse, version=version
                )
                self._check_added(response)

            await retry(f"add partitions to transaction {transaction.transactional_id}", attempt, self._settings)
            self._added.update(new)

    def _check_added(self, response: AddPartitionsToTxnResponse) -> None:
        rejected = [
            (partition.partition_error_code, TopicPartition(topic.name, partition.partition_index))
            for topic in response.results_by_topic_v3_and_below
            for partition in topic.results_by_partition
            if partition.partition_error_code
        ]
        if not rejected:
            return
        # The request fails as a whole. Partitions that are not the cause report OPERATION_NOT_ATTEMPTED.
        at_fault = [found for found in rejected if found[0] != ErrorCode.OPERATION_NOT_ATTEMPTED]
        number, topic_partition = (at_fault or rejected)[0]
        cause = self._transactions.note(self.transaction.transactional_id, number)
        what = f"add {topic_partition} to transaction {self.transaction.transactional_id}"
        raise transaction_error(
            number, what, cause, needs=self._needs(on_topic(Operation.WRITE, topic_partition.topic))
        )

    def _needs(self, *others: Need) -> tuple[Need, ...]:
        return on_transactional_id(Operation.WRITE, self.transaction.transactional_id), *others

    # --- offsets ---------------------------------------------------------------------------------------------

    async def _add_offsets(self, group_id: str) -> None:
        transaction = self.transaction
        what = f"add group {group_id} to transaction {transaction.transactional_id}"
        request = AddOffsetsToTxnRequest(
            transactional_id=transaction.transactional_id,
            producer_id=transaction.producer_id,
            producer_epoch=transaction.producer_epoch,
            group_id=group_id,
        )

        async def attempt() -> None:
            connection = await self._transactions.connection(transaction.transactional_id)
            version = connection.versions.pick(ApiKey.ADD_OFFSETS_TO_TXN)
            self.has_written = True
            response = await self._transactions.request(
                transaction.transactional_id, request, AddOffsetsToTxnResponse, version=version
            )
            cause = self._transactions.note(transaction.transactional_id, response.error_code)
            check_transaction(response.error_code, what, cause, needs=self._needs(on_group(Operation.READ, group_id)))

        await retry(what, attempt, self._settings)

    async def _commit_offsets(self, group_id: str, request: TxnOffsetCommitRequest, *, is_member: bool) -> None:
        what = f"send offsets of group {group_id} to transaction {self.transaction.transactional_id}"
        first_adding = _NEEDED_FOR_ADDING_BY_WRITING[ApiKey.TXN_OFFSET_COMMIT]
        at_least = _FIRST_OFFSET_COMMIT_WITH_MEMBERS if is_member else 0

        async def attempt() -> None:
            connection = await self._groups.connection(group_id)
            version = connection.versions.pick(
                ApiKey.TXN_OFFSET_COMMIT,
                at_least=first_adding if self._adds_by_writing else at_least,
                at_most=_LAST_OFFSET_COMMIT_WITH_NAMES if self._adds_by_writing else first_adding - 1,
            )
            self.has_written = True
            response = await self._groups.request(group_id, request, TxnOffsetCommitResponse, version=version)
            for topic in response.topics:
                for partition in topic.partitions:
                    cause = self._groups.note(group_id, partition.error_code)
                    topic_partition = TopicPartition(topic.name, partition.partition_index)
                    if partition.error_code:
                        needs = self._needs(on_group(Operation.READ, group_id), on_topic(Operation.READ, topic.name))
                        raise transaction_error(partition.error_code, what, cause or str(topic_partition), needs=needs)

        await retry(what, attempt, self._settings)


def failed(failure: ExactlogError) -> ExactlogError:
    """Return the exception for using a transaction after this failure."""
    if isinstance(failure, ProducerFencedError):
        return ProducerFencedError(failure.error_code, str(failure), hint=failure.hint)
    return TransactionFailedError(
        f"an earlier call in the transaction failed: {failure}", hint="abort the transaction and repeat it"
    )


def _partitions_by_topic(topic_partitions: Sequence[TopicPartition]) -> tuple[AddPartitionsToTxnTopic, ...]:
    by_topic: defaultdict[str, list[int]] = defaultdict(list)
    for topic_partition in topic_partitions:
        by_topic[topic_partition.topic].append(topic_partition.partition)
    return tuple(AddPartitionsToTxnTopic(name=name, partitions=tuple(found)) for name, found in by_topic.items())


def _offsets_by_topic(
    offsets: Mapping[TopicPartition, Offset], metadata: str
) -> tuple[TxnOffsetCommitRequestTopic, ...]:
    by_topic: defaultdict[str, list[TxnOffsetCommitRequestPartition]] = defaultdict(list)
    for topic_partition, offset in offsets.items():
        partition = TxnOffsetCommitRequestPartition(
            partition_index=topic_partition.partition, committed_offset=offset, committed_metadata=metadata
        )
        by_topic[topic_partition.topic].append(partition)
    return tuple(TxnOffsetCommitRequestTopic(name=name, partitions=tuple(found)) for name, found in by_topic.items())
