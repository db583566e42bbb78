"""IncrementalAlterConfigs (key 44): changes individual configuration keys (KIP-339)."""

from exactlog.core.codec.message_schema import Message, Structure
from exactlog.core.codec.wire_types import Bool, Int8, Int16, Int32, String


class AlterableConfig(Structure):
    """`config_operation` is 0 (set), 1 (delete), 2 (append) or 3 (subtract)."""

    name: String = ""
    config_operation: Int8 = 0
    value: String | None = ""


class AlterConfigsResource(Structure):
    """`resource_type` is 2 for a topic and 4 for a broker."""

    resource_type: Int8 = 0
    resource_name: String = ""
    configs: tuple[AlterableConfig, ...] = ()


class IncrementalAlterConfigsRequest(Message):
    api_key = 44
    versions = "0-1"
    flexible = "1+"

    resources: tuple[AlterConfigsResource, ...] = ()
    validate_only: Bool = False


class AlterConfigsResourceResponse(Structure):
    error_code: Int16 = 0
    error_message: String | None = ""
    resource_type: Int8 = 0
    resource_name: String = ""


class IncrementalAlterConfigsResponse(Message):
    api_key = 44
    versions = "0-1"
    flexible = "1+"

    throttle_time_ms: Int32 = 0
    responses: tuple[AlterConfigsResourceResponse, ...] = ()
