"""Manages users and ACLs with Kafka's admin APIs. Every change can be repeated, so all of them are retried."""

import asyncio
import os
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Protocol

from msgspec.structs import astuple

from exactlog.client.ports import ClientSettings
from exactlog.client.wire.cluster import Cluster
from exactlog.client.wire.rejections import check
from exactlog.client.wire.retries import retry
from exactlog.core.codec.message_schema import Message
from exactlog.core.model.authorization import Operation
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import NotFoundError
from exactlog.core.protocol.api_keys import ApiKey
from exactlog.core.protocol.messages.alter_user_scram_credentials import (
    AlterUserScramCredentialsRequest,
    AlterUserScramCredentialsResponse,
    ScramCredentialDeletion,
    ScramCredentialUpsertion,
)
from exactlog.core.protocol.messages.create_acls import AclCreation, CreateAclsRequest, CreateAclsResponse
from exactlog.core.protocol.messages.delete_acls import DeleteAclsFilter, DeleteAclsRequest, DeleteAclsResponse
from exactlog.core.protocol.messages.describe_acls import DescribeAclsRequest, DescribeAclsResponse
from exactlog.core.protocol.messages.describe_user_scram_credentials import (
    DescribeUserScramCredentialsRequest,
    DescribeUserScramCredentialsResponse,
)
from exactlog.core.security.acls import Acl, AclFilter
from exactlog.core.security.credentials import ITERATIONS_MIN, SALT_BYTES, ScramMechanism, salt_password
from exactlog.core.security.needs import on_cluster


class _Outcome(Protocol):
    @property
    def error_code(self) -> int: ...
    @property
    def error_message(self) -> str | None: ...


class WireSecurityAdmin:
    """Implements `SecurityAdmin`, which documents the methods."""

    def __init__(self, cluster: Cluster, settings: ClientSettings) -> None:
        self._cluster = cluster
        self._settings = settings

    async def set_password(self, user: str, password: str, *, iterations: int = ITERATIONS_MIN) -> None:
        for mechanism in ScramMechanism:  # Kafka accepts one change of a user per request
            salt = os.urandom(SALT_BYTES)
            salted = await asyncio.to_thread(salt_password, mechanism, password, salt, iterations)
            upsertion = ScramCredentialUpsertion(
                name=user, mechanism=mechanism, iterations=iterations, salt=salt, salted_password=salted
            )
            await self._request(
                f"set the {mechanism.sasl_name} password of user {user}",
                AlterUserScramCredentialsRequest(upsertions=(upsertion,)),
                AlterUserScramCredentialsResponse,
                lambda response: response.results,
            )

    async def list_users(self) -> dict[str, dict[ScramMechanism, int]]:
        request = DescribeUserScramCredentialsRequest(users=None)
        found = await self._request(
            "list users", request, DescribeUserScramCredentialsResponse, lambda response: (response, *response.results)
        )
        return {
            result.user: {ScramMechanism(info.mechanism): info.iterations for info in result.credential_infos}
            for result in found.results
        }

    async def delete_user(self, user: str) -> None:
        deleted = 0
        for mechanism in ScramMechanism:
            found = await self._request(
                f"delete user {user}",
                AlterUserScramCredentialsRequest(deletions=(ScramCredentialDeletion(name=user, mechanism=mechanism),)),
                AlterUserScramCredentialsResponse,
                lambda response: [each for each in response.results if each.error_code != ErrorCode.RESOURCE_NOT_FOUND],
            )
            deleted += sum(not result.error_code for result in found.results)
        if not deleted:
            raise NotFoundError(f"user {user} does not exist", kafka_error=ErrorCode.RESOURCE_NOT_FOUND)

    async def create_acls(self, acls: Sequence[Acl]) -> None:
        request = CreateAclsRequest(creations=tuple(AclCreation(**_by_position(AclCreation, acl)) for acl in acls))
        await self._request("create ACLs", request, CreateAclsResponse, lambda response: response.results)

    async def list_acls(self, wanted: AclFilter) -> list[Acl]:
        request = DescribeAclsRequest(**_by_position(DescribeAclsRequest, wanted))
        found = await self._request("list ACLs", request, DescribeAclsResponse, lambda response: (response,))
        return sorted(
            Acl(resource.resource_type, resource.resource_name, resource.pattern_type, *astuple(entry))
            for resource in found.resources
            for entry in resource.acls
        )

    async def delete_acls(self, filters: Sequence[AclFilter]) -> list[Acl]:
        entries = tuple(DeleteAclsFilter(**_by_position(DeleteAclsFilter, wanted)) for wanted in filters)
        found = await self._request(
            "delete ACLs",
            DeleteAclsRequest(filters=entries),
            DeleteAclsResponse,
            lambda response: [
                *response.filter_results,
                *(each for of in response.filter_results for each in of.matching_acls),
            ],
        )
        return sorted({Acl(*astuple(each)[2:]) for result in found.filter_results for each in result.matching_acls})

    async def _request[Response: Message](
        self, what: str, request: Message, kind: type[Response], outcomes: Callable[[Response], Iterable[_Outcome]]
    ) -> Response:
        is_listing = isinstance(request, DescribeAclsRequest | DescribeUserScramCredentialsRequest)
        operation = Operation.DESCRIBE if is_listing else Operation.ALTER

        async def attempt() -> Response:
            connection = await self._cluster.any_connection()
            version = connection.versions.pick(ApiKey(request.api_key))
            response = await connection.request(request, kind, version=version)
            for outcome in outcomes(response):
                check(outcome.error_code, what, outcome.error_message, needs=[on_cluster(operation)])
            return response

        return await retry(what, attempt, self._settings)


def _by_position(kind: type[AclCreation | DescribeAclsRequest | DeleteAclsFilter], value: Acl | AclFilter) -> Any:  # noqa: ANN401
    """Return an ACL or filter as the fields of a message, which are in the same order under other names."""
    return dict(zip(kind.__struct_fields__, astuple(value), strict=True))
