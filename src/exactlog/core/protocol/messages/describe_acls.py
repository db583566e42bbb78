"""DescribeAcls (key 29). Version 1 adds prefixed names (KIP-290), and version 3 the USER resource."""

from typing import Annotated

from exactlog.core.codec.message_schema import Message, Structure
from exactlog.core.codec.wire_types import Field, Int8, Int16, Int32, String


class DescribeAclsRequest(Message):
    api_key = 29
    versions = "0-3"
    flexible = "2+"

    resource_type_filter: Int8 = 0
    resource_name_filter: String | None = ""
    pattern_type_filter: Annotated[Int8, Field("1+")] = 3
    principal_filter: String | None = ""
    host_filter: String | None = ""
    operation: Int8 = 0
    permission_type: Int8 = 0


class AclDescription(Structure):
    principal: String = ""
    host: String = ""
    operation: Int8 = 0
    permission_type: Int8 = 0


class DescribeAclsResource(Structure):
    resource_type: Int8 = 0
    resource_name: String = ""
    pattern_type: Annotated[Int8, Field("1+")] = 3
    acls: tuple[AclDescription, ...] = ()


class DescribeAclsResponse(Message):
    api_key = 29
    versions = "0-3"
    flexible = "2+"

    throttle_time_ms: Int32 = 0
    error_code: Int16 = 0
    error_message: String | None = ""
    resources: tuple[DescribeAclsResource, ...] = ()
