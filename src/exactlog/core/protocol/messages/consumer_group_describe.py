"""ConsumerGroupDescribe (key 69, KIP-848).

- v1: the protocol of each member (KIP-1099).
"""

from typing import Annotated

from exactlog.core.codec.message_schema import Message, Structure
from exactlog.core.codec.wire_types import Bool, Field, Int8, Int16, Int32, String, Uuid
from exactlog.core.model.ids import ZERO_UUID


class ConsumerGroupDescribeRequest(Message):
    api_key = 69
    versions = "0-1"
    flexible = "0+"

    group_ids: tuple[String, ...] = ()
    include_authorized_operations: Bool = False


class DescribedTopicPartitions(Structure):
    topic_id: Uuid = ZERO_UUID
    topic_name: String = ""
    partitions: tuple[Int32, ...] = ()


class DescribedAssignment(Structure):
    topic_partitions: tuple[DescribedTopicPartitions, ...] = ()


class DescribedConsumer(Structure):
    """`member_type` is 0 for the classic protocol, 1 for the consumer protocol, and -1 if it is unknown."""

    member_id: String = ""
    instance_id: String | None = None
    rack_id: String | None = None
    member_epoch: Int32 = 0
    client_id: String = ""
    client_host: String = ""
    subscribed_topic_names: tuple[String, ...] = ()
    subscribed_topic_regex: String | None = None
    assignment: DescribedAssignment = DescribedAssignment()
    target_assignment: DescribedAssignment = DescribedAssignment()
    member_type: Annotated[Int8, Field("1+", ignorable=True)] = -1


class DescribedConsumerGroup(Structure):
    error_code: Int16 = 0
    error_message: String | None = None
    group_id: String = ""
    group_state: String = ""
    group_epoch: Int32 = 0
    assignment_epoch: Int32 = 0
    assignor_name: String = ""
    members: tuple[DescribedConsumer, ...] = ()
    authorized_operations: Int32 = -(2**31)


class ConsumerGroupDescribeResponse(Message):
    api_key = 69
    versions = "0-1"
    flexible = "0+"

    throttle_time_ms: Int32 = 0
    groups: tuple[DescribedConsumerGroup, ...] = ()
