"""ShareGroupDescribe (key 77, KIP-932)."""

from exactlog.core.codec.message_schema import Message, Structure
from exactlog.core.codec.wire_types import Bool, Int16, Int32, String
from exactlog.core.protocol.messages.consumer_group_describe import DescribedAssignment


class ShareGroupDescribeRequest(Message):
    api_key = 77
    versions = "1"
    flexible = "0+"

    group_ids: tuple[String, ...] = ()
    include_authorized_operations: Bool = False


class Member(Structure):
    member_id: String = ""
    rack_id: String | None = None
    member_epoch: Int32 = 0
    client_id: String = ""
    client_host: String = ""
    subscribed_topic_names: tuple[String, ...] = ()
    assignment: DescribedAssignment = DescribedAssignment()


class DescribedGroup(Structure):
    error_code: Int16 = 0
    error_message: String | None = None
    group_id: String = ""
    group_state: String = ""
    group_epoch: Int32 = 0
    assignment_epoch: Int32 = 0
    assignor_name: String = ""
    members: tuple[Member, ...] = ()
    authorized_operations: Int32 = -(2**31)


class ShareGroupDescribeResponse(Message):
    api_key = 77
    versions = "1"
    flexible = "0+"

    throttle_time_ms: Int32 = 0
    groups: tuple[DescribedGroup, ...] = ()
