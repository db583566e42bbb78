"""JoinGroup (key 11).

- v1: rebalance timeout (KIP-62).
- v3: changes throttling only.
- v4: a first join gets MEMBER_ID_REQUIRED and a member id (KIP-394).
- v5: group instance id (KIP-345).
- v7: returns the protocol type (KIP-559).
- v8: the reason for joining (KIP-800).
- v9: the leader may skip the assignment (KIP-814).
"""

from typing import Annotated

from exactlog.core.codec.message_schema import Message, Structure
from exactlog.core.codec.wire_types import Bool, Bytes, Field, Int16, Int32, String


class JoinGroupRequestProtocol(Structure):
    """A protocol that the member supports. They are listed in order of preference."""

    name: String = ""
    metadata: Bytes = b""


class JoinGroupRequest(Message):
    api_key = 11
    versions = "0-9"
    flexible = "6+"

    group_id: String = ""
    session_timeout_ms: Int32 = 0
    rebalance_timeout_ms: Annotated[Int32, Field("1+", ignorable=True)] = -1
    member_id: String = ""
    group_instance_id: Annotated[String | None, Field("5+")] = None
    protocol_type: String = ""
    protocols: tuple[JoinGroupRequestProtocol, ...] = ()
    reason: Annotated[String | None, Field("8+", ignorable=True)] = None


class JoinGroupResponseMember(Structure):
    member_id: String = ""
    group_instance_id: Annotated[String | None, Field("5+", ignorable=True)] = None
    metadata: Bytes = b""


class JoinGroupResponse(Message):
    """Only the leader receives `members`."""

    api_key = 11
    versions = "0-9"
    flexible = "6+"

    throttle_time_ms: Annotated[Int32, Field("2+", ignorable=True)] = 0
    error_code: Int16 = 0
    generation_id: Int32 = -1
    protocol_type: Annotated[String | None, Field("7+", ignorable=True)] = None
    protocol_name: Annotated[String | None, Field(nullable="7+")] = ""
    leader: String = ""
    skip_assignment: Annotated[Bool, Field("9+")] = False
    member_id: String = ""
    members: tuple[JoinGroupResponseMember, ...] = ()
