"""Sends one Produce request for one partition."""

from typing import Final

from exactlog.client.ports import ACKS_NONE
from exactlog.client.wire.broker_versions import VERSION_MAX
from exactlog.client.wire.cluster import TopicMetadata, pick_by_topic_id
from exactlog.client.wire.connection import BrokerConnection
from exactlog.client.wire.rejections import rejection, single_result
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.limits import FRAME_BYTES_MAX
from exactlog.core.protocol.api_keys import ApiKey
from exactlog.core.protocol.messages.produce import (
    PartitionProduceData,
    PartitionProduceResponse,
    ProduceRequest,
    ProduceResponse,
    TopicProduceData,
)

FIRST_VERSION_WITH_ZSTD: Final = 7

_LAST_VERSION_WITH_NAMES: Final = 12
_BATCH_BYTES_MAX: Final = FRAME_BYTES_MAX - 128 * 1024  # leaves room for the ids and names in the request

NOT_APPENDED: Final = frozenset(
    {
        ErrorCode.CLUSTER_AUTHORIZATION_FAILED,
        ErrorCode.CORRUPT_MESSAGE,
        ErrorCode.INVALID_PRODUCER_EPOCH,
        ErrorCode.INVALID_PRODUCER_ID_MAPPING,
        ErrorCode.INVALID_RECORD,
        ErrorCode.INVALID_REQUEST,
        ErrorCode.INVALID_REQUIRED_ACKS,
        ErrorCode.INVALID_TIMESTAMP,
        ErrorCode.INVALID_TOPIC_EXCEPTION,
        ErrorCode.INVALID_TXN_STATE,
        ErrorCode.LEADER_NOT_AVAILABLE,
        ErrorCode.MESSAGE_TOO_LARGE,
        ErrorCode.NOT_ENOUGH_REPLICAS,
        ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER,
        ErrorCode.POLICY_VIOLATION,
        ErrorCode.PRODUCER_FENCED,
        ErrorCode.RECORD_LIST_TOO_LARGE,
        ErrorCode.THROTTLING_QUOTA_EXCEEDED,
        ErrorCode.TOPIC_AUTHORIZATION_FAILED,
        ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
        ErrorCode.UNKNOWN_PRODUCER_ID,
        ErrorCode.UNKNOWN_TOPIC_ID,
        ErrorCode.UNKNOWN_TOPIC_OR_PARTITION,
        ErrorCode.UNSUPPORTED_COMPRESSION_TYPE,
        ErrorCode.UNSUPPORTED_FOR_MESSAGE_FORMAT,
        ErrorCode.UNSUPPORTED_VERSION,
    }
)
"""Codes that prove that this request appended nothing. Any other code leaves the outcome unknown.

Kafka returns NOT_LEADER_OR_FOLLOWER, REQUEST_TIMED_OUT and NOT_ENOUGH_REPLICAS_AFTER_APPEND after it has appended,
while it waits for replication. A rejection says nothing about earlier attempts with the same batch.
"""


async def exchange_produce(
    connection: BrokerConnection,
    topic: TopicMetadata,
    data: PartitionProduceData,
    *,
    acks: int,
    timeout_ms: int,
    at_least: int,
    at_most: int = VERSION_MAX,
    transactional_id: str | None = None,
) -> PartitionProduceResponse | None:
    """Send a batch, and return the partition's response, or None with acks=0.

    Raises:
        UnsupportedError: the broker supports no version from `at_least` to `at_most`. Nothing was sent.
        KafkaError: the batch exceeds the request size limit. Nothing was sent.
        UnavailableError: the connection was lost or the request timed out.
        DecodeError: the response is malformed or does not match the request.
    """
    what = f"produce to {topic.name}-{data.index}"
    if (size := len(data.records or b"")) > _BATCH_BYTES_MAX:
        # The broker would close the connection, which fails the other requests on it too.
        raise rejection(
            ErrorCode.MESSAGE_TOO_LARGE, what, f"the batch has {size} bytes; the limit is {_BATCH_BYTES_MAX}"
        )
    version = pick_by_topic_id(
        connection.versions,
        ApiKey.PRODUCE,
        [topic],
        names_until=_LAST_VERSION_WITH_NAMES,
        at_least=at_least,
        at_most=at_most,
    )
    request = ProduceRequest(
        transactional_id=transactional_id,
        acks=acks,
        timeout_ms=timeout_ms,
        topic_data=(TopicProduceData(name=topic.name, topic_id=topic.listing.topic_id, partition_data=(data,)),),
    )
    if acks == ACKS_NONE:
        await connection.send_without_response(request, version=version)
        return None
    response = await connection.request(request, ProduceResponse, version=version)
    return single_result(single_result(response.responses, what).partition_responses, what)


def detail_of(response: PartitionProduceResponse) -> str | None:
    """Return the broker's error message for the batch, or for the first record that has one."""
    records = (error.batch_index_error_message for error in response.record_errors)
    return response.error_message or next(filter(None, records), None)
