"""The request handlers of a member that is not the leader.

Consumers can fetch. Other requests for a partition or a coordinator get the error that makes a client look up the
leader again. Requests that clients send to any broker are forwarded to the leader. During a failover they wait a few
seconds for the next one. If that is this member, they are forwarded to its own link address.

A connection whose request found no leader is closed, because this member may be cut off, and the Java client tries no
other member while the connection is open. FindCoordinator gets its error first, also if it is queued after that
request, because aiokafka treats a close during FindCoordinator as fatal.

Clients start with a Metadata request for brokers only, which must get its response before they time out. Otherwise
librdkafka later loses the Metadata request of its join, and has no partitions for five minutes. The close must still
follow, because only a new connection makes its admin client look for the controller again.
"""

import asyncio
from asyncio.tasks import sleep
from collections.abc import Coroutine
from functools import partial
from typing import Any, Final, cast

from msgspec.structs import replace

from exactlog.broker.api_table import API_TABLE, Handler, Response
from exactlog.broker.apis import fetch
from exactlog.broker.rejection import Rejection, reject
from exactlog.broker.request_context import RequestContext
from exactlog.cluster.serving.forwarding import POLL_S, Forwarder
from exactlog.cluster.serving.membership import MemberView
from exactlog.core.cluster.link_format import TOKEN_ACCOUNT, Forward
from exactlog.core.codec.message_codec import decode, encode
from exactlog.core.codec.message_schema import Message
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.protocol.api_keys import APIS, ApiKey
from exactlog.core.protocol.headers import (
    RequestHeader,
    decode_response_header,
    encode_request_header,
    response_header_version,
)
from exactlog.core.protocol.messages.fetch import FetchRequest
from exactlog.core.protocol.messages.init_producer_id import InitProducerIdRequest
from exactlog.core.protocol.messages.metadata import (
    MetadataRequest,
    MetadataResponse,
    MetadataResponseBroker,
    MetadataResponseTopic,
)
from exactlog.core.protocol.messages.produce import ProduceRequest
from exactlog.core.protocol.messages.share_acknowledge import ShareAcknowledgeRequest
from exactlog.core.protocol.messages.share_fetch import ShareFetchRequest

_FOLLOWER_FETCH_SINCE: Final = 11
_BROKERS_WAIT_S_MAX: Final = 1.5  # half of the request timeout that the manual advises
_CLOSE_DELAY_S: Final = 0.02  # long enough to read a queued request, and shorter than a client's retry backoff

_LOCAL: Final = frozenset({ApiKey.API_VERSIONS, ApiKey.SASL_HANDSHAKE, ApiKey.SASL_AUTHENTICATE})
"""These keep their ordinary handlers."""
_FOR_PARTITIONS: Final = frozenset(
    {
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
        ApiKey.CONSUMER_GROUP_HEARTBEAT,
        ApiKey.CONSUMER_GROUP_DESCRIBE,
        ApiKey.SHARE_GROUP_HEARTBEAT,
        ApiKey.SHARE_GROUP_DESCRIBE,
        ApiKey.DESCRIBE_SHARE_GROUP_OFFSETS,
        ApiKey.ALTER_SHARE_GROUP_OFFSETS,
        ApiKey.DELETE_SHARE_GROUP_OFFSETS,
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
    """Decides which requests a follower serves, rejects or forwards."""

    def __init__(self, membership: MemberView, forwarder: Forwarder) -> None:
        self._membership = membership
        self._forwarder = forwarder
        self._closing_count = 0  # connections that are about to be closed

    def handlers(self) -> dict[int, Handler]:
        """Return the handlers that replace the ordinary ones. An API that is not listed here is forwarded."""
        return {
            **dict.fromkeys(API_TABLE.keys() - _LOCAL, self._forward),
            **dict.fromkeys(_FOR_PARTITIONS, partial(_reject, ErrorCode.NOT_LEADER_OR_FOLLOWER)),
            **dict.fromkeys(_FOR_COORDINATORS, partial(_reject, ErrorCode.NOT_COORDINATOR)),
            **dict.fromkeys(_LISTINGS, self._list),
            ApiKey.PRODUCE: _produce,
            ApiKey.FETCH: self._fetch,
            ApiKey.SHARE_FETCH: _share_request,
            ApiKey.SHARE_ACKNOWLEDGE: _share_request,
            ApiKey.FIND_COORDINATOR: self._find_coordinator,
            ApiKey.INIT_PRODUCER_ID: self._init_producer_id,
        }

    def _fetch(self, request: FetchRequest, context: RequestContext) -> Response | Coroutine[None, None, Response]:
        is_consumer = max(request.replica_id, request.replica_state.replica_id) < 0
        is_serving = self._membership.is_follower and self._membership.is_current  # a request can outlast a takeover
        if is_consumer and context.api_version >= _FOLLOWER_FETCH_SINCE and is_serving:
            context.note_follower_read()
            return fetch.handle(request, context)
        if request.session_epoch > 0:  # such a request may list no partition that could carry the error
            return _reject(ErrorCode.FETCH_SESSION_ID_NOT_FOUND, request, context)
        return _reject(ErrorCode.NOT_LEADER_OR_FOLLOWER, request, context)

    def _list(self, request: Message, context: RequestContext) -> Message:
        if self._membership.member.heard_leader is None:
            return _reject(ErrorCode.COORDINATOR_NOT_AVAILABLE, request, context)
        return APIS[request.api_key].response()

    def _find_coordinator(
        self, request: Message, context: RequestContext
    ) -> Response | Coroutine[None, None, Response]:
        if self._closing_count and self._membership.leader is None:
            return self._give_up(request, context)
        return self._forward(request, context)

    def _init_producer_id(
        self, request: InitProducerIdRequest, context: RequestContext
    ) -> Message | Coroutine[None, None, Response]:
        if request.transactional_id:
            return _reject(ErrorCode.NOT_COORDINATOR, request, context)
        return self._forward(request, context)

    async def _forward(self, request: Message, context: RequestContext) -> Response:
        key, version = request.api_key, context.api_version
        header = RequestHeader(api_key=key, api_version=version, correlation_id=0, client_id=context.client_id)
        frame = b"".join([encode_request_header(header), *encode(request, version)])
        history, principal = self._membership.cluster.history, context.principal
        account = context.broker.access.state.account(principal.removeprefix("User:"))
        if context.has_token:
            account = TOKEN_ACCOUNT
        client = Forward(history, context.client_host, principal, context.listener, account or "")
        now = asyncio.get_running_loop().time
        deadline = now() + 2 * context.broker.config.cluster_timeout_ms / 1000
        if _wants_only_brokers(request, context):
            deadline = min(deadline, now() + _BROKERS_WAIT_S_MAX)
        while not self._forwarder.is_closed:
            leader = self._membership.leader
            if leader is not None:
                was_sent, response = await self._forwarder.exchange(leader, client, frame)
                if response is not None:
                    _, body = decode_response_header(response, header_version=response_header_version(key, version))
                    return decode(APIS[key].response, version, response, body)
                if was_sent and key not in _REPEATABLE:
                    break  # its outcome is unknown, and only a closed connection says so
            if now() >= deadline:  # after the attempt, because a takeover can block the loop beyond the deadline
                break
            await sleep(POLL_S)
        return self._give_up(request, context)

    def _give_up(self, request: Message, context: RequestContext) -> Response:
        """Return a retriable error if the response can express one, and close the connection."""

        def close() -> None:
            self._closing_count -= 1
            context.close("no-leader")

        unavailable = self._response_without_leader(request, context)
        if unavailable is None:
            context.close("no-leader")
        else:
            self._closing_count += 1
            asyncio.get_running_loop().call_later(_CLOSE_DELAY_S, close)
        return unavailable

    def _response_without_leader(self, request: Message, context: RequestContext) -> Message | None:
        """Return a retriable error, or None if the response has no way to express one."""
        if request.api_key in (ApiKey.FIND_COORDINATOR, ApiKey.INIT_PRODUCER_ID):
            reason = "The cluster has no leader."
            return reject(request, Rejection(ErrorCode.COORDINATOR_NOT_AVAILABLE, reason, context.api_version))
        if not isinstance(request, MetadataRequest) or not (request.topics or _wants_only_brokers(request, context)):
            return None  # an empty list of topics would imply that all of them were deleted
        view = context.view()
        return MetadataResponse(
            brokers=tuple(
                MetadataResponseBroker(node_id=node_id, host=at.host, port=at.port, rack=view.racks.get(node_id))
                for node_id, at in view.brokers.items()
            ),
            cluster_id=self._membership.cluster.cluster_id,
            controller_id=-1,
            topics=tuple(
                MetadataResponseTopic(
                    error_code=ErrorCode.LEADER_NOT_AVAILABLE, name=topic.name or "", topic_id=topic.topic_id
                )
                for topic in request.topics or ()
            ),
        )


def _wants_only_brokers(request: Message, context: RequestContext) -> bool:
    """Return whether this is a Metadata request without topics. In version 0, an empty list means all topics."""
    return isinstance(request, MetadataRequest) and request.topics == () and context.api_version > 0


def _produce(request: ProduceRequest, context: RequestContext) -> Response:
    if request.acks == 0:  # as in Kafka: this producer expects no response that could carry an error
        context.close("not-leader")
        return None
    return _reject(ErrorCode.NOT_LEADER_OR_FOLLOWER, request, context)


def _share_request(request: ShareFetchRequest | ShareAcknowledgeRequest, context: RequestContext) -> Message:
    """Make the client open a new session, whose partition errors then make it look up the leader."""
    if request.share_session_epoch != 0:
        return _reject(ErrorCode.SHARE_SESSION_NOT_FOUND, request, context)
    response: Any = _reject(ErrorCode.NOT_LEADER_OR_FOLLOWER, request, context)
    return cast("Message", replace(response, error_code=ErrorCode.NONE, error_message=None))


def _reject(error: ErrorCode, request: Message, context: RequestContext) -> Message:
    return reject(request, Rejection(error, "This member is not the leader of the cluster.", context.api_version))
