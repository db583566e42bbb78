"""Conditional appends: one batch in one delta version, if the conditions hold.

The conditions are sent in a tagged field. They are only sent to a broker with the feature `exactlog.append`, because
any other broker would ignore the field and append unconditionally.
"""

import asyncio
import time
from collections.abc import Callable, Sequence
from typing import Final

import msgspec

from exactlog.client.arguments import INT32_MAX, INT64_MAX, check_integer, check_text, check_write
from exactlog.client.ports import ACKS_ALL, ClientSettings
from exactlog.client.transactions import OutcomeUnknownError
from exactlog.client.wire.cluster import Cluster, TopicMetadata
from exactlog.client.wire.connection import BrokerConnection
from exactlog.client.wire.produce_exchange import NOT_APPENDED, detail_of, exchange_produce
from exactlog.client.wire.record_distributor import stamp
from exactlog.client.wire.rejections import as_error_code, rejection
from exactlog.client.wire.retries import retry
from exactlog.concurrency.cancellation import note_possible_commit
from exactlog.core.codec.compression import Compression
from exactlog.core.deltalog.append_conditions import Committed, Conflicted, PayloadDiffers
from exactlog.core.model.authorization import Operation
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import (
    DecodeError,
    EncodeError,
    ExactlogError,
    KafkaError,
    UnavailableError,
    UnsupportedError,
)
from exactlog.core.model.ids import TopicPartition
from exactlog.core.protocol.messages.produce import (
    APPEND_FEATURE,
    APPEND_FEATURE_LEVEL,
    NO_DELTA_VERSION,
    PartitionProduceData,
    PartitionProduceResponse,
    ProduceConditions,
)
from exactlog.core.record.batch_builder import NewRecord, build_batch
from exactlog.core.record.payload_crc import payload_crc
from exactlog.core.security.needs import on_topic

Appended = Committed | Conflicted | PayloadDiffers

_FIRST_VERSION_WITH_CONDITIONS: Final = 9

_NOT_APPENDED: Final = NOT_APPENDED | {ErrorCode.KAFKA_STORAGE_ERROR}
"""Only an exactlog broker gets these requests, and its storage error means that the write was rolled back."""


class _Append(msgspec.Struct, frozen=True):
    """An append, encoded once so that every retry sends the same bytes."""

    topic_partition: TopicPartition
    batch: bytearray
    record_count: int
    conditions: ProduceConditions

    @property
    def is_repeatable(self) -> bool:
        """Whether the broker recognizes a retry and returns the first result."""
        return self.conditions.txn_id is not None


class WireAppender:
    """Implements `Producer.append`."""

    def __init__(
        self,
        cluster: Cluster,
        settings: ClientSettings,
        *,
        now_ms: Callable[[], int] = lambda: time.time_ns() // 1_000_000,
    ) -> None:
        self._cluster = cluster
        self._settings = settings
        self._now_ms = now_ms

    async def append(
        self,
        topic: str,
        partition: int,
        records: Sequence[NewRecord],
        *,
        expected_version: int | None = None,
        txn_id: str | None = None,
        compression: Compression = Compression.NONE,
    ) -> Appended:
        """See `Producer`."""
        topic_partition = TopicPartition(topic, partition)
        check_write(topic, partition, records, compression)
        check_integer("partition", partition, lowest=-INT32_MAX, highest=INT32_MAX)
        if expected_version is not None:
            check_integer("expected_version", expected_version, lowest=0, highest=INT64_MAX)
        if txn_id is not None:
            check_text("txn_id", txn_id)
        conditions = ProduceConditions(
            expected_version=NO_DELTA_VERSION if expected_version is None else expected_version,
            txn_id=txn_id,
            payload_crc=int(payload_crc(records), 16),
        )
        now_ms = self._now_ms()
        stamped = [stamp(record, now_ms=now_ms) for record in records]
        append = _Append(topic_partition, build_batch(stamped, compression=compression), len(records), conditions)
        try:
            return await self._append(append)
        except asyncio.CancelledError as cancellation:
            note_possible_commit(cancellation)
            raise

    async def _append(self, append: _Append) -> Appended:
        topic_partition = append.topic_partition
        may_be_appended = False  # whether some attempt had an unknown outcome

        async def attempt() -> Appended:
            nonlocal may_be_appended
            leader_id = await self._cluster.leader_of(topic_partition)
            metadata = await self._cluster.topic(topic_partition.topic)
            connection = await self._cluster.connection_to(leader_id)
            connection.versions.check_feature(APPEND_FEATURE, level=APPEND_FEATURE_LEVEL)
            try:
                return self._outcome(await self._send(connection, metadata, append), append)
            except KafkaError, UnsupportedError, EncodeError:
                raise  # rejected, or never sent
            except BaseException as error:  # including cancellation
                may_be_appended = True
                self._cluster.forget(topic_partition.topic)
                if isinstance(error, ExactlogError) and not _may_resend(append, error):
                    error.retryable = False  # a retry could duplicate it or conflict with it
                raise

        try:
            outcome = await retry(f"append to {topic_partition}", attempt, self._settings)
        except ExactlogError as error:
            if may_be_appended:
                raise _outcome_unknown(append, error) from error
            raise
        if may_be_appended and not append.is_repeatable and isinstance(outcome, Conflicted):
            cause = UnavailableError(
                f"the retry found version {outcome.actual}, which the first attempt may have written"
            )
            raise _outcome_unknown(append, cause)
        return outcome

    async def _send(
        self, connection: BrokerConnection, topic: TopicMetadata, append: _Append
    ) -> PartitionProduceResponse:
        data = PartitionProduceData(
            index=append.topic_partition.partition, records=append.batch, conditions=append.conditions
        )
        response = await exchange_produce(
            connection,
            topic,
            data,
            acks=ACKS_ALL,
            timeout_ms=self._settings.request_timeout_ms,
            at_least=_FIRST_VERSION_WITH_CONDITIONS,
        )
        assert response is not None, "acks=all always gets a response"
        return response

    def _outcome(self, response: PartitionProduceResponse, append: _Append) -> Appended:
        """Interpret the broker's response.

        Raises:
            KafkaError: the broker rejected the append.
            UnavailableError: the error code leaves the outcome unknown.
            DecodeError: the response has no delta version.
        """
        what, version = f"append to {append.topic_partition}", response.delta_version
        match as_error_code(response.error_code):
            case ErrorCode.NONE if version != NO_DELTA_VERSION:
                return Committed(version, response.base_offset, response.base_offset + append.record_count - 1)
            case ErrorCode.NONE:
                raise DecodeError(f"{what}: the broker appended the records but returned no delta version")
            case ErrorCode.INVALID_UPDATE_VERSION if version != NO_DELTA_VERSION:
                return Conflicted(append.conditions.expected_version, version)
            case ErrorCode.INVALID_REQUEST if version != NO_DELTA_VERSION:
                return PayloadDiffers(response.error_message or what, version)
            case code if code not in _NOT_APPENDED:
                unknown = UnavailableError(str(rejection(response.error_code, what, detail_of(response))))
                unknown.kafka_error, unknown.retryable = code, code.is_retriable
                raise unknown
            case _:
                self._cluster.forget(append.topic_partition.topic)
                needs = [on_topic(Operation.WRITE, append.topic_partition.topic)]
                raise rejection(response.error_code, what, detail_of(response), needs=needs)


def _may_resend(append: _Append, error: ExactlogError) -> bool:
    """Return whether to retry an append with an unknown outcome. An expected version also prevents a duplicate."""
    has_moved = error.kafka_error is ErrorCode.NOT_LEADER_OR_FOLLOWER
    return append.is_repeatable or (has_moved and append.conditions.expected_version != NO_DELTA_VERSION)


def _outcome_unknown(append: _Append, error: ExactlogError) -> OutcomeUnknownError:
    unknown = OutcomeUnknownError(
        f"append to {append.topic_partition}: outcome unknown: {error}",
        hint="repeat the append with the same records and txn_id; it returns the first result and adds no duplicates"
        if append.is_repeatable
        else "the records may have been appended; read the partition before appending them again, or use a txn_id",
    )
    unknown.retryable = append.is_repeatable
    unknown.kafka_error = error.kafka_error
    return unknown
