"""The per-request context that handlers use to read the header and send the response."""

import asyncio
import logging
import struct
from collections.abc import Callable, Coroutine, Hashable, Sequence
from functools import partial
from typing import Protocol

from msgspec import Struct

from exactlog.broker.coordinator.late_requests import ProducerHistory
from exactlog.broker.services import Address, BrokerServices, ClusterView
from exactlog.concurrency.held_tasks import start_task
from exactlog.core.codec.message_schema import Message
from exactlog.core.codec.wire_types import Buffer
from exactlog.core.model.authorization import CLUSTER_NAME, Operation, Requester, ResourceType
from exactlog.core.protocol.headers import RequestHeader
from exactlog.core.security.needs import Need
from exactlog.network import RequestSource

_logger = logging.getLogger(__name__)


class ResponseFormat(Struct, frozen=True):
    """The response encoder and header layout of one API version."""

    encode: Callable[[Message], list[Buffer]]
    header: struct.Struct
    """Packs the correlation id into the response header."""


class ResponseSlot(Protocol):
    """The destination of a response: a `network.Reply`, or a fault-injection wrapper around one."""

    def send(self, parts: Sequence[Buffer]) -> None:
        """Send these bytes as the response."""

    def skip(self) -> None:
        """Complete the request without a response."""


class RequestContext(Struct, eq=False):
    """Everything that a handler needs besides the request body.

    A handler either returns its response, or returns None and later calls `respond` or `skip` exactly once.

    Attributes:
        broker: the services that all handlers share.
        api_version: the version of the request and of its response.
    """

    broker: BrokerServices
    api_version: int
    _header: RequestHeader
    _connection: RequestSource
    _reply: ResponseSlot
    _form: ResponseFormat

    def allows(self, operation: Operation, resource_type: ResourceType, name: str) -> bool:
        """Return whether the authorizer allows the client to perform this operation, and report a denial."""
        if self.broker.allows_everything:
            return True
        requester = self.requester()
        if self.broker.authorizer.is_allowed(requester, operation, resource_type, name):
            return True
        self.broker.access.audit.denial(requester, self.listener, Need(operation, resource_type, name))
        return False

    def would_allow(self, operation: Operation, resource_type: ResourceType, name: str) -> bool:
        """Check a permission whose absence does not fail the request, as in a listing. No denial is reported."""
        broker = self.broker
        return broker.allows_everything or broker.authorizer.is_allowed(
            self.requester(), operation, resource_type, name
        )

    def allows_on_cluster(self, operation: Operation) -> bool:
        """Check a cluster permission that a narrower one can replace. No denial is reported."""
        return self.would_allow(operation, ResourceType.CLUSTER, CLUSTER_NAME)

    def permissions(self) -> Hashable:
        """Return a value that stays equal for as long as the client's permissions are certain to be the same."""
        if self.broker.allows_everything:
            return None
        acls = self.broker.access.authorizer
        return (
            object() if acls is None else (acls.revision, self.requester())
        )  # a custom authorizer may change any time

    def requester(self) -> Requester:
        """Return the client as the authorizer sees it."""
        return Requester(self._connection.principal, self._connection.peer.host, self.client_id)

    def allows_any_topic(self, operation: Operation) -> bool:
        """Return whether the client may perform the operation on some topic. With ACLs, it need not exist yet."""
        acls = self.broker.access.authorizer
        if acls is None:
            return any(
                self.would_allow(operation, ResourceType.TOPIC, each.name) for each in self.broker.topics.topics()
            )
        return acls.allows_any(self.requester(), operation, ResourceType.TOPIC)

    def advertised(self) -> Address:
        """Return this broker's address for the clients of the request's listener."""
        return self.broker.advertised(self.listener)

    def view(self) -> ClusterView:
        """Return the brokers as the clients of the request's listener see them."""
        return self.broker.view(self.listener)

    @property
    def api_key(self) -> int:
        return self._header.api_key

    @property
    def client_id(self) -> str | None:
        """The name that the client chose for itself."""
        return self._header.client_id

    @property
    def client_software(self) -> str:
        """The name of the client's library, from the connection's ApiVersions request. It may be empty."""
        return self._connection.client_software

    @client_software.setter
    def client_software(self, name: str) -> None:
        self._connection.client_software = name

    @property
    def has_follower_reads(self) -> bool:
        """Whether this member has served the connection as a follower. It stays true when the member takes over."""
        return self._connection.has_follower_reads

    def note_follower_read(self) -> None:
        self._connection.has_follower_reads = True

    @property
    def implicit_session(self) -> object:
        """The connection's `ImplicitSession`, or None."""
        return self._connection.implicit_session

    @implicit_session.setter
    def implicit_session(self, session: object) -> None:
        self._connection.implicit_session = session

    @property
    def principal(self) -> str:
        return self._connection.principal

    @property
    def has_token(self) -> bool:
        return self._connection.has_token

    @property
    def listener(self) -> str:
        """The name of the listener that received the request. The empty name stands for the first listener."""
        return self._connection.listener

    @property
    def client_host(self) -> str:
        """The client's address, without the port."""
        return self._connection.peer.host

    def respond(self, response: Message) -> None:
        """Send the response after those of all earlier requests on the connection."""
        self.respond_in_parts(self._form.encode(response))

    def respond_in_parts(self, parts: list[Buffer]) -> None:
        """Like `respond_encoded`, for a response whose records must not be copied."""
        parts[0] = self._form.header.pack(self._header.correlation_id) + parts[0]
        self._reply.send(parts)

    def respond_encoded(self, body: bytes) -> None:
        """Like `respond`, for a response that is already encoded in the request's version."""
        self._reply.send((self._form.header.pack(self._header.correlation_id) + body,))

    def respond_after_wait(self, response: Message) -> None:
        """Like `respond`, for a request that has waited. See `finish`."""
        if self._connection.is_closing:
            return
        try:
            self.respond(response)
        except Exception as error:  # noqa: BLE001  it is logged, and the code that ended the wait must continue
            self._fail(error)

    def skip(self) -> None:
        """Complete the request without a response (Produce with acks=0)."""
        self._reply.skip()

    def watch_response(self, callback: Callable[[Message], None]) -> None:
        """Make `respond` pass the response to the callback before it sends it."""
        form = self._form
        self._form = ResponseFormat(partial(_encode_watched, form, callback), form.header)

    def count_deferred(self, byte_count: int) -> None:
        """Count bytes of a request that is deferred for a coordinator. Too many pause reading the connection."""
        self._connection.count_deferred(byte_count)

    def release_deferred(self, byte_count: int) -> None:
        """Release bytes that `count_deferred` counted."""
        self._connection.release_deferred(byte_count)

    def close(self, reason: str) -> None:
        """Close the connection, in the cases where Kafka does. `reason` is a constant in kebab case."""
        self._connection.close(reason)

    def admit_unless_late(self, transactional_id: str, producer_id: int, producer_epoch: int) -> ProducerHistory | None:
        """Return the history of a producer of transaction version 1, or close the connection if the request is late."""
        connection = self._connection
        history = self.broker.transactions.histories.of(transactional_id, producer_id, producer_epoch)
        is_local = connection.id <= 0  # The HTTP server's requests cross no network.
        if is_local or not history.is_overtaken(api_key=self._header.api_key, connection_id=connection.id):
            return history
        connection.close("late-request")
        return None

    def finish(self, work: Callable[[], None]) -> None:
        """Run the rest of a request that has waited, unless its connection is closing.

        `work` runs inside the code that ended the wait, which is often another client's request. If it raises, only
        this connection is closed.
        """
        if self._connection.is_closing:
            return
        try:
            work()
        except Exception as error:  # noqa: BLE001  it is logged, and the code that ended the wait must continue
            self._fail(error)

    def finish_after(self, work: Coroutine[None, None, None], then: Callable[[], None]) -> None:
        """Run `work` as a task, and then `finish(then)`. If the connection closes, the task is cancelled."""
        task = start_task(work)
        task.add_done_callback(partial(self._finish_task, then))
        self.when_abandoned(task.cancel)

    def _finish_task(self, then: Callable[[], None], task: asyncio.Task[None]) -> None:
        self.forget_abandoned(task.cancel)
        if not task.cancelled():
            self.finish(task.result)
            self.finish(then)

    def _fail(self, error: Exception) -> None:
        peer = self._connection.peer
        _logger.error("%s: the handler of API %d failed; closing the connection", peer, self.api_key, exc_info=error)
        self._connection.close("handler-error")

    def when_abandoned(self, callback: Callable[[], object]) -> None:
        """Register a callback that cancels a wait if the connection closes before `forget_abandoned`.

        It runs immediately if the connection has already closed, for example while a partition was opening.
        """
        if self._connection.is_closing:
            callback()
            return
        if self._connection.session is None:
            self._connection.session = {}
        self._connection.session[callback] = None

    def cancel_when_abandoned(self) -> None:
        """Cancel the calling asynchronous handler if the connection closes.

        The connection is read again, because only that reveals its end. So `REQUEST_ORDER` must make all later
        requests wait for this one.
        """
        task = asyncio.current_task()
        assert task is not None
        task.add_done_callback(self._forget_task)
        self.when_abandoned(task.cancel)
        self._connection.release()

    def _forget_task(self, task: asyncio.Task[None]) -> None:
        self.forget_abandoned(task.cancel)

    def forget_abandoned(self, callback: Callable[[], object]) -> None:
        """Unregister a `when_abandoned` callback, if it is registered."""
        (self._connection.session or {}).pop(callback, None)


def _encode_watched(form: ResponseFormat, callback: Callable[[Message], None], response: Message) -> list[Buffer]:
    callback(response)
    return form.encode(response)


def abandon_requests(connection: RequestSource) -> None:
    """Run the `when_abandoned` callbacks of a closed connection."""
    callbacks = list(connection.session or ())
    connection.session = {}  # the callbacks may refer back to the connection
    for callback in callbacks:
        callback()
