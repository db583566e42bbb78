"""DescribeClientQuotas (key 48, KIP-546)."""

from exactlog.core.codec.message_schema import Message, Structure
from exactlog.core.codec.wire_types import Bool, Float64, Int8, Int16, Int32, String


class ComponentData(Structure):
    entity_type: String = ""
    match_type: Int8 = 0
    match: String | None = ""


class DescribeClientQuotasRequest(Message):
    api_key = 48
    versions = "0-1"
    flexible = "1+"

    components: tuple[ComponentData, ...] = ()
    strict: Bool = False


class EntityData(Structure):
    entity_type: String = ""
    entity_name: String | None = ""


class ValueData(Structure):
    key: String = ""
    value: Float64 = 0.0


class EntryData(Structure):
    entity: tuple[EntityData, ...] = ()
    values: tuple[ValueData, ...] = ()


class DescribeClientQuotasResponse(Message):
    api_key = 48
    versions = "0-1"
    flexible = "1+"

    throttle_time_ms: Int32 = 0
    error_code: Int16 = 0
    error_message: String | None = ""
    entries: tuple[EntryData, ...] | None = ()
