"""Handles Kafka requests on a member that is not the leader.

Requests for a partition or a coordinator get the error that makes a client look up the leader again. Requests that
clients send to any broker are forwarded to the leader. During a failover they wait a few seconds for the next one.
"""

import asyncio
import logging
import struct
from collections.abc import Callable
from typing import Final

from exactlog.broker.api_table import ADVERTISED_VERSIONS, API_TABLE
from exactlog.broker.apis.api_versions import finalized_features, supported_features, unsupported_version_response
from exactlog.broker.refusal import Refusal, refuse
from exactlog.core.cluster.cluster_record_format import ClusterRecord
from exactlog.core.codec.message_codec import decoder, encode
from exactlog.core.codec.message_schema import Message, holds_records
from exactlog.core.config.broker_configs import BrokerConfig, parse_host_port
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import DecodeError
from exactlog.core.model.limits import REQUEST_WITHOUT_RECORDS_BYTES_MAX
from exactlog.core.protocol.api_keys import APIS, ApiKey
from exactlog.core.protocol.headers import (
    RequestHeader,
    decode_request_header,
    encode_response_header,
    response_header_version,
)
from exactlog.core.protocol.messages.api_versions import ApiVersionsResponse
from exactlog.core.protocol.messages.fetch import FetchRequest
from exactlog.core.protocol.messages.init_producer_id import InitProducerIdRequest
from exactlog.core.protocol.messages.metadata import (
    MetadataRequest,
    MetadataResponse,
    MetadataResponseBroker,
    MetadataResponseTopic,
)
from exactlog.core.protocol.messages.produce import ProduceRequest
from exactlog.network import Connection, Reply

_logger = logging.getLogger(__name__)

_SIZE: Final = struct.Struct(">i")
_POLL_S: Final = 0.02
_NOT_LEADER: Final = "This member is not the leader of the cluster."

_FOR_PARTITIONS: Final = frozenset(
    {
        ApiKey.PRODUCE,
        ApiKey.FETCH,
        ApiKey.LIST_OFFSETS,
        ApiKey.DELETE_RECORDS,
        ApiKey.OFFSET_FOR_LEADER_EPOCH,
        ApiKey.WRITE_TXN_MARKERS,
        ApiKey.DESCRIBE_PRODUCERS,
    }
)
_FOR_COORDINATORS: Final = frozenset(
    {
        ApiKey.OFFSET_COMMIT,
        ApiKey.OFFSET_FETCH,
        ApiKey.OFFSET_DELETE,
        ApiKey.JOIN_GROUP,
        ApiKey.HEARTBEAT,
        ApiKey.LEAVE_GROUP,
        ApiKey.SYNC_GROUP,
        ApiKey.DESCRIBE_GROUPS,
        ApiKey.DELETE_GROUPS,
        ApiKey.ADD_PARTITIONS_TO_TXN,
        ApiKey.ADD_OFFSETS_TO_TXN,
        ApiKey.END_TXN,
        ApiKey.TXN_OFFSET_COMMIT,
        ApiKey.DESCRIBE_TRANSACTIONS,
    }
)
_LISTINGS: Final = frozenset({ApiKey.LIST_GROUPS, ApiKey.LIST_TRANSACTIONS})
"""Clients send these to every broker and merge the results, so a follower lists nothing."""
_REPEATABLE: Final = frozenset({ApiKey.METADATA, ApiKey.FIND_COORDINATOR, ApiKey.INIT_PRODUCER_ID})


class FollowerFront:
    """Handles the frames of a member that is not serving as the leader.

    Args:
        leader_address: returns the Kafka address of the leader, or None while this member hears none.
        record: returns the newest cluster record.
    """

    def __init__(
        self,
        config: BrokerConfig,
        *,
        leader_address: Callable[[], tuple[str, int] | None],
        record: Callable[[], ClusterRecord],
    ) -> None:
        self._config = config
        self._leader_address = leader_address
        self._record = record
        self._forwarding: dict[Connection, asyncio.Task[None]] = {}

    def connection_opened(self, connection: Connection) -> None:
        """Do nothing, because a new connection needs no state."""

    def frames_handled(self, connection: Connection) -> None:
        """Do nothing, because requests are not batched."""

    def connection_closed(self, connection: Connection) -> None:
        if (task := self._forwarding.pop(connection, None)) is not None:
            task.cancel()

    def frame_received(self, connection: Connection, frame: bytearray, reply: Reply) -> None:
        try:
            header, body = decode_request_header(frame)
            if header.api_key == ApiKey.API_VERSIONS and header.api_version not in APIS[header.api_key].versions:
                head = encode_response_header(header.correlation_id, header_version=0)
                reply.send([head, *encode(unsupported_version_response(ADVERTISED_VERSIONS), 0)])
                return
            request = _decode(header, frame, body)
        except DecodeError as error:
            _logger.info("%s: closing the connection: %s", connection.peer, error)
            connection.close("malformed-request")
            return
        if isinstance(request, ProduceRequest) and request.acks == 0:
            connection.close("not-leader")  # as in Kafka: this producer expects no response that could carry an error
        elif (response := self._local_response(request, header.api_version)) is not None:
            _send(reply, header, response)
        else:
            connection.hold()
            forwarding = self._forward(connection, header, request, bytes(frame), reply)
            self._forwarding[connection] = asyncio.get_running_loop().create_task(forwarding)

    def _local_response(self, request: Message, version: int) -> Message | None:
        """Return this member's own response, or None if the request is for the leader."""
        key = request.api_key
        if key == ApiKey.API_VERSIONS:
            return ApiVersionsResponse(
                api_keys=ADVERTISED_VERSIONS,
                supported_features=supported_features(self._config, version),
                finalized_features_epoch=0,
                finalized_features=finalized_features(self._config),
            )
        if isinstance(request, FetchRequest) and request.session_epoch > 0:
            return refuse(request, Refusal(ErrorCode.FETCH_SESSION_ID_NOT_FOUND, _NOT_LEADER, version))
        if key in _FOR_PARTITIONS:
            return refuse(request, Refusal(ErrorCode.NOT_LEADER_OR_FOLLOWER, _NOT_LEADER, version))
        if key in _FOR_COORDINATORS or (isinstance(request, InitProducerIdRequest) and request.transactional_id):
            return refuse(request, Refusal(ErrorCode.NOT_COORDINATOR, _NOT_LEADER, version))
        if key in _LISTINGS:
            if self._leader_address() is None:
                return refuse(request, Refusal(ErrorCode.COORDINATOR_NOT_AVAILABLE, _NOT_LEADER, version))
            return APIS[key].response()
        return None

    async def _forward(
        self, connection: Connection, header: RequestHeader, request: Message, frame: bytes, reply: Reply
    ) -> None:
        loop = asyncio.get_running_loop()
        deadline = loop.time() + 2 * self._config.cluster_timeout_ms / 1000
        try:
            while loop.time() < deadline:
                address = self._leader_address()
                if address is not None:
                    was_sent, response = await self._exchange(address, frame)
                    if response is not None:
                        reply.send([response])
                        return
                    if was_sent and header.api_key not in _REPEATABLE:
                        break  # its outcome is unknown, and only a closed connection says so
                await asyncio.sleep(_POLL_S)
            unavailable = self._response_without_leader(request, header.api_version)
            if unavailable is not None:
                _send(reply, header, unavailable)
            # This member may be cut off. The Java client would never try another while this connection is open.
            connection.close("no-leader")
        finally:
            self._forwarding.pop(connection, None)
            connection.release()

    async def _exchange(self, address: tuple[str, int], frame: bytes) -> tuple[bool, bytes | None]:
        """Send a request to the leader, until this member stops hearing it. Return (was sent, response)."""
        was_sent = False

        async def exchange() -> bytes | None:
            nonlocal was_sent
            writer = None
            try:
                reader, writer = await asyncio.open_connection(*address)
                was_sent = True
                writer.write(_SIZE.pack(len(frame)) + frame)
                return await reader.readexactly(_SIZE.unpack(await reader.readexactly(_SIZE.size))[0])
            except (OSError, EOFError) as error:
                _logger.debug("cannot forward a request to %s:%d: %s", *address, error)
                return None
            finally:
                if writer is not None:
                    writer.transport.abort()

        task = asyncio.ensure_future(exchange())
        try:
            while not task.done() and self._leader_address() == address:
                await asyncio.wait([task], timeout=_POLL_S)
            return was_sent, task.result() if task.done() else None
        finally:
            task.cancel()

    def _response_without_leader(self, request: Message, version: int) -> Message | None:
        """Return a retriable error, or None if the response has no way to express one."""
        if request.api_key in (ApiKey.FIND_COORDINATOR, ApiKey.INIT_PRODUCER_ID):
            return refuse(request, Refusal(ErrorCode.COORDINATOR_NOT_AVAILABLE, "The cluster has no leader.", version))
        if not isinstance(request, MetadataRequest) or not request.topics:
            return None  # an empty list of topics would imply that all of them were deleted
        record = self._record()
        addresses = {member.node_id: parse_host_port(member.bootstrap_servers) for member in record.members}
        return MetadataResponse(
            brokers=tuple(
                MetadataResponseBroker(node_id=node_id, host=address[0], port=address[1])
                for node_id, address in addresses.items()
                if address is not None
            ),
            cluster_id=record.cluster_id,
            controller_id=-1,
            topics=tuple(
                MetadataResponseTopic(
                    error_code=ErrorCode.LEADER_NOT_AVAILABLE, name=topic.name or "", topic_id=topic.topic_id
                )
                for topic in request.topics
            ),
        )


def _decode(header: RequestHeader, frame: bytearray, body: int) -> Message:
    if header.api_key not in API_TABLE or header.api_version not in APIS[header.api_key].versions:
        raise DecodeError(f"API {header.api_key} version {header.api_version} is not supported")
    kind = APIS[header.api_key].request
    if len(frame) > REQUEST_WITHOUT_RECORDS_BYTES_MAX and not holds_records(kind):
        raise DecodeError(f"a request without records has {len(frame)} bytes")
    return decoder(kind, header.api_version)(frame, body)[0]


def _send(reply: Reply, header: RequestHeader, response: Message) -> None:
    header_version = response_header_version(header.api_key, header.api_version)
    head = encode_response_header(header.correlation_id, header_version=header_version)
    reply.send([head, *encode(response, header.api_version)])
