"""DescribeShareGroupOffsets (key 90, KIP-932).

- v1: the lag (KIP-1226).
"""

from typing import Annotated

from exactlog.core.codec.message_schema import Message, Structure
from exactlog.core.codec.wire_types import Field, Int16, Int32, Int64, String, Uuid
from exactlog.core.model.ids import ZERO_UUID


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


class ResponsePartition(Structure):
    partition_index: Int32 = 0
    start_offset: Int64 = 0
    leader_epoch: Int32 = 0
    lag: Annotated[Int64, Field("1+", ignorable=True)] = -1
    error_code: Int16 = 0
    error_message: String | None = None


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
