"""ApiVersions (key 18), versions 0 to 5.

Lists the served APIs and their versions, the conditional append feature, the metadata version, the active transaction
version (KIP-890), the group version (KIP-848) and the share version (KIP-932). An unknown request version gets a
version 0 response with UNSUPPORTED_VERSION and all version ranges, so that any client can retry (KIP-511).

Errors: UNSUPPORTED_VERSION, INVALID_REQUEST (invalid client software name or version; only one of cluster id and node
id), REBOOTSTRAP_REQUIRED (the client expects another cluster or node, KIP-1242).
"""

import re

from exactlog.broker.request_context import RequestContext
from exactlog.broker.services import BrokerServices, allows_format
from exactlog.core.config.broker_configs import BrokerConfig
from exactlog.core.model.cluster_formats import ClusterFormat
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.protocol.messages.api_versions import (
    ApiVersion,
    ApiVersionsRequest,
    ApiVersionsResponse,
    FinalizedFeatureKey,
    SupportedFeatureKey,
)
from exactlog.core.protocol.messages.produce import APPEND_FEATURE, APPEND_FEATURE_LEVEL, DIRECT_APPEND_LEVEL

_CLIENT_SOFTWARE = re.compile(r"[a-zA-Z0-9](?:[a-zA-Z0-9\-.]*[a-zA-Z0-9])?")
CLIENT_SOFTWARE_SINCE = 3
NO_NODE_ID = -1

METADATA_FEATURE = "metadata.version"
METADATA_LEVEL = 25
"""Kafka's `4.0-IV3`, the first release with both protocols of the other features. Consoles show it as the version."""

SUPPORTED_FEATURES = (
    SupportedFeatureKey(name=APPEND_FEATURE, min_version=APPEND_FEATURE_LEVEL, max_version=DIRECT_APPEND_LEVEL),
    SupportedFeatureKey(name=METADATA_FEATURE, min_version=METADATA_LEVEL, max_version=METADATA_LEVEL),
)
"""The features that every version of the response can list."""

TRANSACTION_FEATURE = "transaction.version"
TRANSACTION_FEATURE_LEVELS = SupportedFeatureKey(name=TRANSACTION_FEATURE, min_version=0, max_version=2)
GROUP_FEATURE = "group.version"
GROUP_FEATURE_LEVELS = SupportedFeatureKey(name=GROUP_FEATURE, min_version=0, max_version=1)
SHARE_FEATURE = "share.version"
SHARE_FEATURE_LEVELS = SupportedFeatureKey(name=SHARE_FEATURE, min_version=0, max_version=2)
FEATURES_FROM_ZERO_SINCE = 4
"""Older clients treat a feature with minimum level 0 as malformed (KAFKA-17011)."""


def handle(request: ApiVersionsRequest, context: RequestContext) -> ApiVersionsResponse:
    if context.api_version >= CLIENT_SOFTWARE_SINCE and not (
        _CLIENT_SOFTWARE.fullmatch(request.client_software_name)
        and _CLIENT_SOFTWARE.fullmatch(request.client_software_version)
    ):
        return ApiVersionsResponse(error_code=ErrorCode.INVALID_REQUEST)
    expected = (request.cluster_id, request.node_id)
    if (request.cluster_id is None) != (request.node_id == NO_NODE_ID):
        return ApiVersionsResponse(error_code=ErrorCode.INVALID_REQUEST)
    if request.cluster_id is not None and expected != (context.broker.cluster_id, context.broker.node_id):
        return ApiVersionsResponse(error_code=ErrorCode.REBOOTSTRAP_REQUIRED)
    context.client_software = request.client_software_name
    tokens = context.broker.access.tokens
    return ApiVersionsResponse(
        api_keys=context.broker.api_versions,
        supported_features=supported_features(context.broker.config, context.api_version),
        finalized_features_epoch=context.broker.leader_epoch,
        finalized_features=finalized_features(context.broker),
        lacks_signing_keys=tokens is not None and tokens.keys.are_missing,
    )


def supported_features(config: BrokerConfig, api_version: int) -> tuple[SupportedFeatureKey, ...]:
    """Return the feature ranges that a client of this ApiVersions version can parse."""
    if api_version < FEATURES_FROM_ZERO_SINCE:
        return SUPPORTED_FEATURES
    transactions = (TRANSACTION_FEATURE_LEVELS,) if config.transactions_enabled else ()
    return (*SUPPORTED_FEATURES, *transactions, GROUP_FEATURE_LEVELS, SHARE_FEATURE_LEVELS)


def finalized_features(broker: BrokerServices) -> tuple[FinalizedFeatureKey, ...]:
    """Return the active levels. Clients use them, not the API versions, to decide to skip AddPartitionsToTxn."""
    config = broker.config
    has_dead_letters = allows_format(broker.cluster, ClusterFormat.RELEASE_0_4)
    levels = {
        METADATA_FEATURE: METADATA_LEVEL,
        TRANSACTION_FEATURE: config.transaction_version if config.transactions_enabled else 0,
        GROUP_FEATURE: int(config.has_consumer_protocol),
        SHARE_FEATURE: 2 if has_dead_letters else int(broker.has_share_groups),
    }
    return tuple(
        FinalizedFeatureKey(name=name, max_version_level=level, min_version_level=level)
        for name, level in levels.items()
        if level
    )


def unsupported_version_response(api_versions: tuple[ApiVersion, ...]) -> ApiVersionsResponse:
    """Build the response to an unknown request version. It must be encoded as version 0."""
    return ApiVersionsResponse(error_code=ErrorCode.UNSUPPORTED_VERSION, api_keys=api_versions)
