"""Describes the administrative changes of a request for the audit log.

Each function takes a request and its response, which is None if the client left before it was ready.
"""

import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from enum import IntEnum
from typing import Any, Final, NamedTuple

from msgspec.structs import astuple

from exactlog.core.model.authorization import CLUSTER_NAME, ResourceType
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.protocol.api_keys import ApiKey
from exactlog.core.protocol.messages.alter_share_group_offsets import (
    AlterShareGroupOffsetsRequest,
    AlterShareGroupOffsetsResponse,
)
from exactlog.core.protocol.messages.alter_user_scram_credentials import (
    AlterUserScramCredentialsRequest,
    AlterUserScramCredentialsResponse,
)
from exactlog.core.protocol.messages.create_acls import CreateAclsRequest, CreateAclsResponse
from exactlog.core.protocol.messages.create_partitions import CreatePartitionsRequest, CreatePartitionsResponse
from exactlog.core.protocol.messages.create_topics import CreateTopicsRequest, CreateTopicsResponse
from exactlog.core.protocol.messages.delete_acls import DeleteAclsRequest, DeleteAclsResponse
from exactlog.core.protocol.messages.delete_groups import DeleteGroupsRequest, DeleteGroupsResponse
from exactlog.core.protocol.messages.delete_records import NO_ERASURE, DeleteRecordsRequest, DeleteRecordsResponse
from exactlog.core.protocol.messages.delete_share_group_offsets import (
    DeleteShareGroupOffsetsRequest,
    DeleteShareGroupOffsetsResponse,
)
from exactlog.core.protocol.messages.delete_topics import DeleteTopicsRequest, DeleteTopicsResponse
from exactlog.core.protocol.messages.init_producer_id import InitProducerIdRequest, InitProducerIdResponse
from exactlog.core.protocol.messages.offset_commit import OffsetCommitRequest, OffsetCommitResponse
from exactlog.core.protocol.messages.offset_delete import OffsetDeleteRequest, OffsetDeleteResponse
from exactlog.core.protocol.messages.write_txn_markers import WriteTxnMarkersRequest, WriteTxnMarkersResponse
from exactlog.core.security.acls import Acl, AclOperation, AclResource, PatternType, Permission
from exactlog.core.security.needs import spelled

_TOPIC, _GROUP, _CLUSTER = ResourceType.TOPIC, ResourceType.GROUP, ResourceType.CLUSTER
_SECRET: Final = re.compile(r"password|secret|token|jaas|keystore")
_CONFIG_RESOURCES: Final = {2: _TOPIC, 32: _GROUP}
_CONFIG_OPERATIONS: Final = {0: "set", 1: "delete", 2: "append", 3: "subtract"}


class Change(NamedTuple):
    """One change. `error_code` is None if the outcome is unknown."""

    action: str
    resource_type: ResourceType
    name: str
    error_code: int | None
    details: Mapping[str, object] = {}


def _create_topics(request: CreateTopicsRequest, response: CreateTopicsResponse | None) -> Iterator[Change]:
    codes = {each.name: each.error_code for each in response.topics} if response else {}
    for topic in request.topics:
        details = {"config": {each.name: _shown(each.name, each.value) for each in topic.configs}}
        count = {"partitions": topic.num_partitions} if topic.num_partitions > 0 else {}
        yield Change("create-topic", _TOPIC, topic.name, codes.get(topic.name), {**count, **details})


def _delete_topics(request: DeleteTopicsRequest, response: DeleteTopicsResponse | None) -> Iterator[Change]:
    if response is None:
        for name in (*request.topic_names, *(each.name or str(each.topic_id) for each in request.topics)):
            yield Change("delete-topic", _TOPIC, name, None)
    else:
        for each in response.responses:
            yield Change("delete-topic", _TOPIC, each.name or str(each.topic_id), each.error_code)


def _create_partitions(request: CreatePartitionsRequest, response: CreatePartitionsResponse | None) -> Iterator[Change]:
    codes = {each.name: each.error_code for each in response.results} if response else {}
    for topic in request.topics:
        yield Change("add-partitions", _TOPIC, topic.name, codes.get(topic.name), {"partitions": topic.count})


def _alter_configs(request: Any, response: Any) -> Iterator[Change]:  # noqa: ANN401  both APIs have these fields
    results = response.responses if response else ()
    codes = {(each.resource_type, each.resource_name): each.error_code for each in results}
    for each in request.resources:
        details: dict[str, dict[str, str | None]] = {}
        for config in each.configs:
            operation = _CONFIG_OPERATIONS.get(getattr(config, "config_operation", -1), "replace")
            details.setdefault(operation, {})[config.name] = _shown(config.name, config.value)
        kind = _CONFIG_RESOURCES.get(each.resource_type, _CLUSTER)
        name = CLUSTER_NAME if kind is _CLUSTER else each.resource_name
        yield Change("alter-config", kind, name, codes.get((each.resource_type, each.resource_name)), details)


def _delete_records(request: DeleteRecordsRequest, response: DeleteRecordsResponse | None) -> Iterator[Change]:
    codes = _partition_codes(response.topics if response else ())
    for topic in request.topics:
        trims = (each for each in topic.partitions if each.erasure_offset == NO_ERASURE and each.key_erasure is None)
        offsets = {each.partition_index: each.offset for each in trims}
        for code, found in _by_code(topic.name, offsets, codes):
            yield Change("delete-records", _TOPIC, topic.name, code, {"before": found})
        erasures = {each.partition_index: each.erasure_offset for each in topic.partitions if each.erasure_offset >= 0}
        for each in topic.partitions:  # The keys are left out, because the audit log would keep them.
            if each.key_erasure is not None and not each.key_erasure.is_search:
                erasures[each.partition_index] = each.key_erasure.end_offset
        for code, found in _by_code(topic.name, erasures, codes):
            yield Change("erase-records", _TOPIC, topic.name, code, {"before": found})


def _delete_groups(request: DeleteGroupsRequest, response: DeleteGroupsResponse | None) -> Iterator[Change]:
    codes = {each.group_id: each.error_code for each in response.results} if response else {}
    for group in request.groups_names:
        yield Change("delete-group", _GROUP, group, codes.get(group))


def _set_offsets(request: OffsetCommitRequest, response: OffsetCommitResponse | None) -> Iterator[Change]:
    codes = _partition_codes(response.topics if response else ())
    for topic in request.topics:
        offsets, name = {each.partition_index: each.committed_offset for each in topic.partitions}, _name_of(topic)
        for code, found in _by_code(name, offsets, codes):
            yield Change("set-offsets", _GROUP, request.group_id, code, {"topic": name, "offsets": found})


def _delete_offsets(request: OffsetDeleteRequest, response: OffsetDeleteResponse | None) -> Iterator[Change]:
    codes = _partition_codes(response.topics if response else ())
    for topic in request.topics:
        for code, found in _by_code(topic.name, {each.partition_index: 0 for each in topic.partitions}, codes):
            details = {"topic": topic.name, "partitions": list(found)}
            yield Change(
                "delete-offsets", _GROUP, request.group_id, (response and response.error_code) or code, details
            )


def _set_share_offsets(
    request: AlterShareGroupOffsetsRequest, response: AlterShareGroupOffsetsResponse | None
) -> Iterator[Change]:
    results = response.responses if response else ()
    codes = {
        (topic.topic_name, each.partition_index): each.error_code for topic in results for each in topic.partitions
    }
    for topic in request.topics:
        offsets = {each.partition_index: each.start_offset for each in topic.partitions}
        for code, found in _by_code(topic.topic_name, offsets, codes):
            details = {"topic": topic.topic_name, "offsets": found}
            yield Change("set-offsets", _GROUP, request.group_id, (response and response.error_code) or code, details)


def _delete_share_offsets(
    request: DeleteShareGroupOffsetsRequest, response: DeleteShareGroupOffsetsResponse | None
) -> Iterator[Change]:
    codes = {each.topic_name: each.error_code for each in response.responses} if response else {}
    for topic in request.topics:
        code = (response and response.error_code) or codes.get(topic.topic_name)
        yield Change("delete-offsets", _GROUP, request.group_id, code, {"topic": topic.topic_name})


def _abort_transaction(request: InitProducerIdRequest, response: InitProducerIdResponse | None) -> Iterator[Change]:
    code = response.error_code if response else None
    if code == ErrorCode.CONCURRENT_TRANSACTIONS:  # the abort has begun, and the client retries until it is complete
        code = ErrorCode.NONE
    yield Change("abort-transaction", ResourceType.TRANSACTIONAL_ID, request.transactional_id or "", code)


def _write_markers(request: WriteTxnMarkersRequest, response: WriteTxnMarkersResponse | None) -> Iterator[Change]:
    results = {each.producer_id: each.topics for each in response.markers} if response else {}
    for marker in request.markers:
        codes = _partition_codes(results.get(marker.producer_id, ()))
        for topic in marker.topics:
            for code, found in _by_code(topic.name, dict.fromkeys(topic.partition_indexes, 0), codes):
                details = {"producer_id": marker.producer_id, "partitions": list(found)}
                yield Change("write-marker", _TOPIC, topic.name, code, {"commit": marker.transaction_result, **details})


def _create_acls(request: CreateAclsRequest, response: CreateAclsResponse | None) -> Iterator[Change]:
    for index, creation in enumerate(request.creations):
        code = response.results[index].error_code if response else None
        yield Change("add-acl", _CLUSTER, CLUSTER_NAME, code, _acl_fields(Acl(*astuple(creation))))


def _delete_acls(_: DeleteAclsRequest, response: DeleteAclsResponse | None) -> Iterator[Change]:
    if response is None:
        yield Change("delete-acl", _CLUSTER, CLUSTER_NAME, None)
    for result in response.filter_results if response else ():
        if result.error_code:
            yield Change("delete-acl", _CLUSTER, CLUSTER_NAME, result.error_code)
        for each in result.matching_acls:
            yield Change("delete-acl", _CLUSTER, CLUSTER_NAME, each.error_code, _acl_fields(Acl(*astuple(each)[2:])))


def _alter_users(
    request: AlterUserScramCredentialsRequest, response: AlterUserScramCredentialsResponse | None
) -> Iterator[Change]:
    codes = {each.user: each.error_code for each in response.results} if response else {}
    for action, entries in (("delete-password", request.deletions), ("set-password", request.upsertions)):
        for each in entries:
            mechanism = {1: "SCRAM-SHA-256", 2: "SCRAM-SHA-512"}.get(each.mechanism)
            details = {"user": each.name, "mechanism": mechanism}
            yield Change(action, _CLUSTER, CLUSTER_NAME, codes.get(each.name), details)


def _shown(name: str, value: str | None) -> str | None:
    return "(hidden)" if value is not None and _SECRET.search(name) else value


def _name_of(topic: Any) -> str:  # noqa: ANN401  an entry of any API
    return topic.name or str(getattr(topic, "topic_id", ""))


def _partition_codes(topics: Iterable[Any]) -> dict[tuple[str, int], int]:
    return {(_name_of(topic), each.partition_index): each.error_code for topic in topics for each in topic.partitions}


def _by_code(
    topic: str, values: Mapping[int, int], codes: Mapping[tuple[str, int], int]
) -> Iterable[tuple[int | None, dict[int, int]]]:
    """Group the values of a topic's partitions by their outcome."""
    groups: dict[int | None, dict[int, int]] = {}
    for partition, value in values.items():
        groups.setdefault(codes.get((topic, partition)), {})[partition] = value
    return groups.items()


def _acl_fields(acl: Acl) -> dict[str, object]:
    def word(kind: type[IntEnum], number: int) -> str:
        return spelled(kind(number)) if number in kind.__members__.values() else str(number)

    fields = {
        "principal": acl.principal,
        "permission": word(Permission, acl.permission_type),
        "operation": word(AclOperation, acl.operation),
        "resource_type": word(AclResource, acl.resource_type),
        "resource": acl.resource_name,
        "pattern": word(PatternType, acl.pattern_type),
        "host": acl.host,
    }
    return {"acl": fields}


CHANGES: Final[Mapping[int, Callable[[Any, Any], Iterator[Change]]]] = {
    ApiKey.CREATE_TOPICS: _create_topics,
    ApiKey.DELETE_TOPICS: _delete_topics,
    ApiKey.CREATE_PARTITIONS: _create_partitions,
    ApiKey.ALTER_CONFIGS: _alter_configs,
    ApiKey.INCREMENTAL_ALTER_CONFIGS: _alter_configs,
    ApiKey.DELETE_RECORDS: _delete_records,
    ApiKey.DELETE_GROUPS: _delete_groups,
    ApiKey.OFFSET_COMMIT: _set_offsets,
    ApiKey.OFFSET_DELETE: _delete_offsets,
    ApiKey.ALTER_SHARE_GROUP_OFFSETS: _set_share_offsets,
    ApiKey.DELETE_SHARE_GROUP_OFFSETS: _delete_share_offsets,
    ApiKey.INIT_PRODUCER_ID: _abort_transaction,
    ApiKey.WRITE_TXN_MARKERS: _write_markers,
    ApiKey.CREATE_ACLS: _create_acls,
    ApiKey.DELETE_ACLS: _delete_acls,
    ApiKey.ALTER_USER_SCRAM_CREDENTIALS: _alter_users,
}
"""The function for each API that can make an administrative change."""
