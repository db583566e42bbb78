"""DescribeShareGroupOffsets (key 90, KIP-932).

- v1: the lag (KIP-1226).

exactlog adds tagged fields (KIP-482), which other implementations skip. With `wants_details`, the response has the
failed records, and the offset at which the group would start in each partition that it has not fetched.
"""

from typing import Annotated

from exactlog.core.codec.message_schema import Message, Structure
from exactlog.core.codec.wire_types import Bool, Field, Int16, Int32, Int64, String, Uuid
from exactlog.core.model.ids import ZERO_UUID
from exactlog.core.protocol.messages.produce import FIRST_TAG_OF_OUR_OWN


class RequestTopic(Structure):
    topic_name: String = ""
    partitions: tuple[Int32, ...] = ()


class RequestGroup(Structure):
    group_id: String = ""
    topics: tuple[RequestTopic, ...] | None = ()


class DescribeShareGroupOffsetsRequest(Message):
    api_key = 90
    versions = "0-1"
    flexible = "0+"

    groups: tuple[RequestGroup, ...] = ()
    wants_details: Annotated[Bool, Field("0+", tag=FIRST_TAG_OF_OUR_OWN)] = False


class PartitionDetails(Structure):
    """The totals of failed records. `waiting` of them have no dead letter yet, and `problem` says why."""

    is_started: Bool = True
    rejected: Int64 = 0
    exhausted: Int64 = 0
    expired: Int64 = 0
    waiting: Int64 = 0
    problem: String = ""


class ResponsePartition(Structure):
    partition_index: Int32 = 0
    start_offset: Int64 = 0
    leader_epoch: Int32 = 0
    lag: Annotated[Int64, Field("1+", ignorable=True)] = -1
    error_code: Int16 = 0
    error_message: String | None = None
    details: Annotated[PartitionDetails | None, Field("0+", tag=FIRST_TAG_OF_OUR_OWN)] = None


class ResponseTopic(Structure):
    topic_name: String = ""
    topic_id: Uuid = ZERO_UUID
    partitions: tuple[ResponsePartition, ...] = ()


class ResponseGroup(Structure):
    group_id: String = ""
    topics: tuple[ResponseTopic, ...] = ()
    error_code: Int16 = 0
    error_message: String | None = None


class DescribeShareGroupOffsetsResponse(Message):
    api_key = 90
    versions = "0-1"
    flexible = "0+"

    throttle_time_ms: Int32 = 0
    groups: tuple[ResponseGroup, ...] = ()
