"""LeaveGroup (key 13).

- v2: changes throttling only.
- v3: several members per request, by member id or group instance id (KIP-345).
- v5: the reason for leaving (KIP-800).
"""

from typing import Annotated

from exactlog.core.codec.message_schema import Message, Structure
from exactlog.core.codec.wire_types import Field, Int16, Int32, String


class MemberIdentity(Structure):
    member_id: String = ""
    group_instance_id: String | None = None
    reason: Annotated[String | None, Field("5+", ignorable=True)] = None


class LeaveGroupRequest(Message):
    api_key = 13
    versions = "0-5"
    flexible = "4+"

    group_id: String = ""
    member_id: Annotated[String, Field("0-2")] = ""
    members: Annotated[tuple[MemberIdentity, ...], Field("3+")] = ()


class MemberResponse(Structure):
    member_id: String = ""
    group_instance_id: String | None = ""
    error_code: Int16 = 0


class LeaveGroupResponse(Message):
    api_key = 13
    versions = "0-5"
    flexible = "4+"

    throttle_time_ms: Annotated[Int32, Field("1+", ignorable=True)] = 0
    error_code: Int16 = 0
    members: Annotated[tuple[MemberResponse, ...], Field("3+")] = ()
