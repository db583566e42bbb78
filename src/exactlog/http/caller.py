"""Gives one HTTP request access to the broker, subject to the broker's authorizer."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

from msgspec import Struct
from msgspec.structs import replace

from exactlog.broker.security.audit import HTTP
from exactlog.broker.services import BrokerServices
from exactlog.broker.state.fetch_budget import Hold
from exactlog.broker.topics.partition_lookup import OPENING_WAIT_S, closed_partitions, offline_reason
from exactlog.broker.topics.topic_registry import Topic
from exactlog.client.ports import Client, ClientSettings
from exactlog.client.wire.addresses import Address
from exactlog.client.wire.client import WireClient
from exactlog.core.model.authorization import BROKER_PRINCIPAL, Operation, Requester, ResourceType
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import NotFoundError, UnavailableError
from exactlog.core.model.ids import TopicPartition
from exactlog.core.security.needs import Need
from exactlog.http.authentication import Identity
from exactlog.http.limits import BROKER_TIMEOUT_MS
from exactlog.http.local_connection import CLIENT_ID, LocalBroker, LocalConnection
from exactlog.http.problems import ProblemError, unavailable
from exactlog.network.connection import Peer
from exactlog.storage.fs.filesystem import Filesystem
from exactlog.storage.partition.partition_log import PartitionLog


class Caller(Struct, frozen=True):
    """The broker, as the HTTP client at `peer` may use it.

    Changes are Kafka requests, which the broker's handlers authorize. Reads use the committed state directly, because
    the Kafka protocol has no versions, and are authorized here with the same operations. They count their records
    in `hold`, which the application releases.
    """

    services: BrokerServices
    broker: LocalBroker
    filesystem: Filesystem
    peer: Peer
    hold: Hold
    identity: Identity = Identity()

    def as_broker(self) -> Caller:
        """Return access for the server's own housekeeping, which the stored ACLs do not restrict."""
        return replace(self, identity=Identity(BROKER_PRINCIPAL)) if self.services.config.acl_enabled else self

    async def client(self, timeout_ms: int = BROKER_TIMEOUT_MS) -> Client:
        """Return a Kafka client for this request. It has no sockets to close, and no stale metadata."""
        advertised = self.services.advertised()
        address = Address(advertised.host, advertised.port)
        connection = LocalConnection(
            self.broker,
            self.peer,
            address,
            await self.broker.versions(self.peer),
            timeout_ms,
            principal=self.identity.principal,
        )
        settings = ClientSettings(client_id=CLIENT_ID, deadline_ms=timeout_ms, backoff_ms=5)
        return WireClient([address], settings, connection=connection)

    @asynccontextmanager
    async def changing(self, timeout_ms: int = BROKER_TIMEOUT_MS) -> AsyncIterator[Client]:
        """Provide a client for an administrative change. The broker continues after a timeout, so that is a 504."""
        client = await self.client(timeout_ms)
        try:
            yield client
        except UnavailableError as error:
            if error.kafka_error is ErrorCode.KAFKA_STORAGE_ERROR:
                raise
            detail = f"the outcome is unknown, so the change may still take effect: {error}"
            raise ProblemError(504, "outcome-unknown", detail, hint="Check the state before you retry.") from error

    def allows(self, operation: Operation, resource_type: ResourceType, name: str) -> bool:
        """Return whether the authorizer allows the operation."""
        if self.services.allows_everything:
            return True
        return self.services.authorizer.is_allowed(self.requester(), operation, resource_type, name)

    def requester(self) -> Requester:
        """Return the client as the authorizer sees it."""
        return Requester(self.identity.principal, self.peer.host, CLIENT_ID)

    def may_describe(self, topic: str) -> bool:
        """Return whether the client may see a topic's name and offsets."""
        return self.allows(Operation.DESCRIBE, ResourceType.TOPIC, topic)

    def require(self, operation: Operation, resource_type: ResourceType, name: str) -> None:
        """Raise a 403 problem unless the authorizer allows the operation, or 401 if the password is no longer valid."""
        self.identity.check_is_current(self.services)
        if not self.allows(operation, resource_type, name):
            need = Need(operation, resource_type, name)
            self.services.access.audit.denial(self.requester(), HTTP, need)
            detail = f"{operation.name} on {resource_type.name.lower()} {name} is not allowed"
            raise ProblemError(403, "not-allowed", detail, hint=need.hint())

    def topic(self, name: str, operation: Operation, partition: int | None = None) -> Topic:
        """Return a topic, after checking the permission and that it exists. HTTP never creates topics implicitly."""
        self.require(operation, ResourceType.TOPIC, name)
        topic = self.services.topics.by_name(name)
        if topic is None:
            raise NotFoundError(f"topic {name} does not exist", hint="POST /api/v1/topics creates a topic.")
        if partition is not None and partition >= topic.partition_count:
            raise NotFoundError(
                f"topic {name} has {topic.partition_count} partitions; there is no partition {partition}"
            )
        return topic

    async def log(self, name: str, partition: int, operation: Operation) -> PartitionLog:
        """Return a usable partition, opening it if necessary. Raise a 403, 404 or 503 problem if there is none."""
        self.topic(name, operation, partition)
        key = TopicPartition(name, partition)
        found = self.open_log(key)
        if found is None:
            await self.open([key])
            self.topic(name, operation, partition)
            found = self.open_log(key)
        if found is None:
            raise unavailable(self.why_unusable(key))
        return found

    async def open(self, keys: list[TopicPartition], *, wait_s: float = OPENING_WAIT_S) -> None:
        """Open as many closed partitions as `wait_s` allows, one at a time so that clients can open theirs."""
        if wait_s > 0 and (closed := closed_partitions(self.services.topics, keys)):
            with suppress(TimeoutError):
                async with asyncio.timeout(wait_s):
                    for key in closed:
                        await self.services.topics.open(*key)

    def open_log(self, key: TopicPartition) -> PartitionLog | None:
        """Return a partition if it is open and online. This does not check permissions."""
        found = self.services.topics.open_partition(*key)
        return found if found is not None and found.failure is None else None

    def why_unusable(self, key: TopicPartition) -> str:
        """Explain why `open_log` returns nothing for an existing partition."""
        reason = offline_reason(self.services.topics, *key)
        return (
            f"partition {key} is still being opened or recovered"
            if reason is None
            else f"partition {key} is offline: {reason}"
        )
