"""CreateAcls (key 30). Version 1 adds prefixed names (KIP-290), and version 3 the USER resource."""

from typing import Annotated

from exactlog.core.codec.message_schema import Message, Structure
from exactlog.core.codec.wire_types import Field, Int8, Int16, Int32, String


class AclCreation(Structure):
    resource_type: Int8 = 0
    resource_name: String = ""
    resource_pattern_type: Annotated[Int8, Field("1+")] = 3
    principal: String = ""
    host: String = ""
    operation: Int8 = 0
    permission_type: Int8 = 0


class CreateAclsRequest(Message):
    api_key = 30
    versions = "0-3"
    flexible = "2+"

    creations: tuple[AclCreation, ...] = ()


class AclCreationResult(Structure):
    error_code: Int16 = 0
    error_message: String | None = ""


class CreateAclsResponse(Message):
    api_key = 30
    versions = "0-3"
    flexible = "2+"

    throttle_time_ms: Int32 = 0
    results: tuple[AclCreationResult, ...] = ()
