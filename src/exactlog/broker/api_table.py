"""The table of the APIs that the broker serves. Handlers are registered only here."""

from collections.abc import Callable, Coroutine, Mapping
from types import MappingProxyType, ModuleType
from typing import Any, Final

from msgspec import Struct

from exactlog.broker.apis import (
    add_offsets_to_txn,
    add_partitions_to_txn,
    alter_configs,
    alter_user_scram_credentials,
    api_versions,
    consumer_group_describe,
    consumer_group_heartbeat,
    create_acls,
    create_partitions,
    create_topics,
    delete_acls,
    delete_groups,
    delete_records,
    delete_topics,
    describe_acls,
    describe_client_quotas,
    describe_cluster,
    describe_configs,
    describe_groups,
    describe_log_dirs,
    describe_producers,
    describe_topic_partitions,
    describe_transactions,
    describe_user_scram_credentials,
    end_txn,
    fetch,
    find_coordinator,
    heartbeat,
    incremental_alter_configs,
    init_producer_id,
    join_group,
    leave_group,
    list_config_resources,
    list_groups,
    list_offsets,
    list_transactions,
    metadata,
    offset_commit,
    offset_delete,
    offset_fetch,
    offset_for_leader_epoch,
    produce,
    sasl_authenticate,
    sasl_handshake,
    sync_group,
    txn_offset_commit,
    write_txn_markers,
)
from exactlog.broker.request_context import RequestContext
from exactlog.core.codec.message_schema import Message
from exactlog.core.protocol.api_keys import APIS, ApiKey
from exactlog.core.protocol.messages.api_versions import ApiVersion

Response = Message | None
Handler = Callable[[Any, RequestContext], Response | Coroutine[None, None, Response]]
"""Handles one request type.

A handler returns its response, or returns None and responds later through the context. It may also return a coroutine
with either result. The connection processes no further requests until that coroutine finishes.
"""


class BrokerApi(Struct, frozen=True):
    """One API that the broker serves.

    Attributes:
        name: Kafka's name for the API.
        min_version: the lowest advertised version. Produce advertises 0 but rejects versions 0 to 2.
        max_version: the highest supported version.
        doc: the docstring of the handler's module.
    """

    key: ApiKey
    name: str
    min_version: int
    max_version: int
    handler: Handler
    doc: str


_MODULES: Final = (
    produce,
    fetch,
    list_offsets,
    metadata,
    find_coordinator,
    api_versions,
    create_topics,
    delete_topics,
    delete_records,
    init_producer_id,
    add_partitions_to_txn,
    add_offsets_to_txn,
    txn_offset_commit,
    write_txn_markers,
    describe_transactions,
    list_transactions,
    end_txn,
    describe_configs,
    alter_configs,
    incremental_alter_configs,
    list_config_resources,
    create_partitions,
    describe_cluster,
    offset_commit,
    offset_fetch,
    join_group,
    heartbeat,
    leave_group,
    sync_group,
    describe_groups,
    consumer_group_heartbeat,
    consumer_group_describe,
    list_groups,
    delete_groups,
    offset_delete,
    describe_log_dirs,
    describe_producers,
    describe_topic_partitions,
    offset_for_leader_epoch,
    sasl_handshake,
    describe_acls,
    create_acls,
    delete_acls,
    sasl_authenticate,
    describe_client_quotas,
    describe_user_scram_credentials,
    alter_user_scram_credentials,
)
"""Each module is named after its `ApiKey`, and has a `Handler` named `handle`."""


def _serve(module: ModuleType) -> BrokerApi:
    key = ApiKey[module.__name__.rpartition(".")[2].upper()]
    api = APIS[key]
    return BrokerApi(key, api.name, api.advertised.lowest, api.advertised.highest, module.handle, module.__doc__ or "")


API_TABLE: Final[Mapping[int, BrokerApi]] = MappingProxyType({api.key: api for api in map(_serve, _MODULES)})
"""Every served API, by key. A plain int works as well as an `ApiKey`."""

ADVERTISED_VERSIONS: Final = tuple(
    ApiVersion(api_key=api.key, min_version=api.min_version, max_version=api.max_version) for api in API_TABLE.values()
)
"""The version ranges in the ApiVersions response."""
