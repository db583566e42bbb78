"""ListConfigResources (key 74).

- v0: client metrics resources only, under the name ListClientMetricsResources (KIP-714).
- v1: any resource type (KIP-1142).
"""

from typing import Annotated

from exactlog.core.codec.message_schema import Message, Structure
from exactlog.core.codec.wire_types import Field, Int8, Int16, Int32, String


class ListConfigResourcesRequest(Message):
    """Empty `resource_types` selects all types."""

    api_key = 74
    versions = "0-1"
    flexible = "0+"

    resource_types: Annotated[tuple[Int8, ...], Field("1+")] = ()


class ConfigResource(Structure):
    resource_name: String = ""
    resource_type: Annotated[Int8, Field("1+", ignorable=True)] = 16


class ListConfigResourcesResponse(Message):
    api_key = 74
    versions = "0-1"
    flexible = "0+"

    throttle_time_ms: Int32 = 0
    error_code: Int16 = 0
    config_resources: tuple[ConfigResource, ...] = ()
