"""Heartbeat (key 12): keeps a group membership alive and signals rebalances.

- v2: changes throttling only.
- v3: group instance id (KIP-345).
"""

from typing import Annotated

from exactlog.core.codec.message_schema import Message
from exactlog.core.codec.wire_types import Field, Int16, Int32, String


class HeartbeatRequest(Message):
    api_key = 12
    versions = "0-4"
    flexible = "4+"

    group_id: String = ""
    generation_id: Int32 = 0
    member_id: String = ""
    group_instance_id: Annotated[String | None, Field("3+")] = None


class HeartbeatResponse(Message):
    api_key = 12
    versions = "0-4"
    flexible = "4+"

    throttle_time_ms: Annotated[Int32, Field("1+", ignorable=True)] = 0
    error_code: Int16 = 0
