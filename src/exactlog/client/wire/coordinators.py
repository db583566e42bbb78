"""Finds and caches the coordinators of groups and transactional ids."""

from collections.abc import Sequence
from enum import Enum
from typing import Final

from exactlog.client.wire.addresses import Address
from exactlog.client.wire.cluster import Cluster, Lane
from exactlog.client.wire.connection import BrokerConnection
from exactlog.client.wire.rejections import as_error_code, check, single_result
from exactlog.core.codec.message_schema import Message
from exactlog.core.model.authorization import Operation
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import UnavailableError
from exactlog.core.protocol.api_keys import ApiKey
from exactlog.core.protocol.messages.find_coordinator import (
    Coordinator,
    FindCoordinatorRequest,
    FindCoordinatorResponse,
)
from exactlog.core.security.needs import Need, on_group, on_transactional_id

_FIRST_VERSION_WITH_TRANSACTIONS: Final = 1
_FIRST_VERSION_WITH_MANY: Final = 4
_MOVED: Final = frozenset({ErrorCode.NOT_COORDINATOR, ErrorCode.COORDINATOR_NOT_AVAILABLE})


class Coordinated(Enum):
    """The kind of key that a coordinator manages. The value is its name in messages."""

    GROUP = "group"
    TRANSACTION = "transactional id"

    @property
    def key_type(self) -> int:
        """The kind's number in FindCoordinator."""
        return int(self is Coordinated.TRANSACTION)


class Coordinators:
    """A cache of group coordinators or of transaction coordinators."""

    def __init__(self, cluster: Cluster, kind: Coordinated = Coordinated.GROUP) -> None:
        self._cluster = cluster
        self._kind = kind
        self._addresses: dict[str, Address] = {}
        self._write_errors: dict[str, str] = {}

    async def connection(self, key: str, lane: Lane = Lane.GENERAL) -> BrokerConnection:
        """Return a connection to the coordinator of a group or transactional id.

        Raises:
            UnavailableError: the coordinator is unreachable. It is removed from the cache.
            KafkaError: FindCoordinator failed.
        """
        address = await self.address(key)
        try:
            return await self._cluster.connection_at(address, lane)
        except UnavailableError as error:
            self.forget(key)
            raise UnavailableError(f"coordinator of {self._kind.value} {key}: {error}", hint=error.hint) from error

    async def address(self, key: str) -> Address:
        """Return the coordinator's address. Raises as `connection`."""
        address = self._addresses.get(key)
        if address is None:
            address = self._addresses[key] = await self._find(key)
        return address

    def remember(self, key: str, address: Address) -> None:
        """Cache the address of a broker that has listed the key as its own."""
        self._addresses[key] = address

    async def request[Response: Message](
        self,
        key: str,
        request: Message,
        response: type[Response],
        *,
        version: int,
        lane: Lane = Lane.GENERAL,
        timeout_ms: int | None = None,
    ) -> Response:
        """Send a request to the coordinator. On `UnavailableError`, remove the coordinator from the cache."""
        connection = await self.connection(key, lane)
        try:
            return await connection.request(request, response, version=version, timeout_ms=timeout_ms)
        except UnavailableError:
            self.forget(key)
            raise

    def check(
        self, key: str, error_code: int, what: str, detail: str | None = None, *, needs: Sequence[Need] = ()
    ) -> None:
        """Raise `KafkaError` for a nonzero code, after calling `note`."""
        cause = self.note(key, error_code)
        check(error_code, what, "; ".join(filter(None, (detail, cause))), needs=needs)

    def note(self, key: str, error_code: int) -> str | None:
        """Remove the coordinator from the cache if the code says that it has moved.

        Returns:
            Why the coordinator could not write when it was last looked up. A full disk causes the same codes.
        """
        if as_error_code(error_code) not in _MOVED:
            return None
        self.forget(key)
        return self._write_errors.pop(key, None)

    def forget(self, key: str) -> None:
        """Remove the coordinator from the cache."""
        self._addresses.pop(key, None)

    async def _find(self, key: str) -> Address:
        what = f"find the coordinator of {self._kind.value} {key}"
        connection = await self._cluster.any_connection()
        at_least = 0 if self._kind is Coordinated.GROUP else _FIRST_VERSION_WITH_TRANSACTIONS
        version = connection.versions.pick(ApiKey.FIND_COORDINATOR, at_least=at_least)
        request = (
            FindCoordinatorRequest(key_type=self._kind.key_type, coordinator_keys=(key,))
            if version >= _FIRST_VERSION_WITH_MANY
            else FindCoordinatorRequest(key=key, key_type=self._kind.key_type)
        )
        response = await connection.request(request, FindCoordinatorResponse, version=version)
        found: FindCoordinatorResponse | Coordinator = (
            single_result(response.coordinators, what) if version >= _FIRST_VERSION_WITH_MANY else response
        )
        needs = on_group(Operation.DESCRIBE, key), on_transactional_id(Operation.DESCRIBE, key)
        check(found.error_code, what, found.error_message, needs=needs)
        self._write_errors.pop(key, None)
        if isinstance(found, Coordinator) and found.write_error:
            self._write_errors[key] = found.write_error
        return Address(found.host, found.port)
