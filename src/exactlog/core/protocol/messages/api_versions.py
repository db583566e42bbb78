"""ApiVersions (key 18): lists the API versions and features that the broker supports.

- v2: changes throttling only.
- v3: client name and version (KIP-511), and features (KIP-584).
- v4: features whose minimum version is 0 (KAFKA-17011).
- v5: the cluster and node that the client expects (KIP-1242).

The response header is always version 0, and a request of an unknown version gets a version 0 response, so that any
client can read it (KIP-511).
"""

from typing import Annotated

from exactlog.core.codec.message_schema import Message, Structure
from exactlog.core.codec.wire_types import Bool, Field, Int16, Int32, Int64, String
from exactlog.core.protocol.messages.produce import FIRST_TAG_OF_OUR_OWN


class ApiVersionsRequest(Message):
    api_key = 18
    versions = "0-5"
    flexible = "3+"

    client_software_name: Annotated[String, Field("3+", ignorable=True)] = ""
    client_software_version: Annotated[String, Field("3+", ignorable=True)] = ""
    cluster_id: Annotated[String | None, Field("5+", ignorable=True)] = None
    node_id: Annotated[Int32, Field("5+", ignorable=True)] = -1


class ApiVersion(Structure):
    api_key: Int16 = 0
    min_version: Int16 = 0
    max_version: Int16 = 0


class SupportedFeatureKey(Structure):
    """The levels of a feature that the broker supports."""

    name: String = ""
    min_version: Int16 = 0
    max_version: Int16 = 0


class FinalizedFeatureKey(Structure):
    """The level of a feature that is active in the cluster."""

    name: String = ""
    max_version_level: Int16 = 0
    min_version_level: Int16 = 0


class ApiVersionsResponse(Message):
    api_key = 18
    versions = "0-5"
    flexible = "3+"

    error_code: Int16 = 0
    api_keys: tuple[ApiVersion, ...] = ()
    throttle_time_ms: Annotated[Int32, Field("1+", ignorable=True)] = 0
    supported_features: Annotated[tuple[SupportedFeatureKey, ...], Field("3+", tag=0, ignorable=True)] = ()
    finalized_features_epoch: Annotated[Int64, Field("3+", tag=1, ignorable=True)] = -1
    finalized_features: Annotated[tuple[FinalizedFeatureKey, ...], Field("3+", tag=2, ignorable=True)] = ()
    zk_migration_ready: Annotated[Bool, Field("3+", tag=3, ignorable=True)] = False
    lacks_signing_keys: Annotated[Bool, Field("3+", tag=FIRST_TAG_OF_OUR_OWN, ignorable=True)] = False
    """exactlog's own field. It is in this response because a client with a token can then get no other."""
