"""AlterConfigs (key 33): replaces a resource's configuration. Omitted keys revert to their defaults.

Version 1 changes throttling only.
"""

from exactlog.core.codec.message_schema import Message, Structure
from exactlog.core.codec.wire_types import Bool, Int8, Int16, Int32, String


class AlterableConfig(Structure):
    name: String = ""
    value: String | None = ""


class AlterConfigsResource(Structure):
    """`resource_type` is 2 for a topic and 4 for a broker."""

    resource_type: Int8 = 0
    resource_name: String = ""
    configs: tuple[AlterableConfig, ...] = ()


class AlterConfigsRequest(Message):
    api_key = 33
    versions = "0-2"
    flexible = "2+"

    resources: tuple[AlterConfigsResource, ...] = ()
    validate_only: Bool = False


class AlterConfigsResourceResponse(Structure):
    error_code: Int16 = 0
    error_message: String | None = ""
    resource_type: Int8 = 0
    resource_name: String = ""


class AlterConfigsResponse(Message):
    api_key = 33
    versions = "0-2"
    flexible = "2+"

    throttle_time_ms: Int32 = 0
    responses: tuple[AlterConfigsResourceResponse, ...] = ()
