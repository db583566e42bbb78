"""WriteTxnMarkers (key 27): writes commit or abort markers to partitions.

Coordinators send it to partition leaders, and administrators send it to abort a hanging transaction. Version 2 adds the
transaction version (KIP-1228).
"""

from typing import Annotated

from exactlog.core.codec.message_schema import Message, Structure
from exactlog.core.codec.wire_types import Bool, Field, Int8, Int16, Int32, Int64, String


class WritableTxnMarkerTopic(Structure):
    name: String = ""
    partition_indexes: tuple[Int32, ...] = ()


class WritableTxnMarker(Structure):
    """`transaction_result` is true for a commit."""

    producer_id: Int64 = 0
    producer_epoch: Int16 = 0
    transaction_result: Bool = False
    topics: tuple[WritableTxnMarkerTopic, ...] = ()
    coordinator_epoch: Int32 = 0
    transaction_version: Annotated[Int8, Field("2+", ignorable=True)] = 0


class WriteTxnMarkersRequest(Message):
    api_key = 27
    versions = "0-2"
    flexible = "1+"

    markers: tuple[WritableTxnMarker, ...] = ()


class WritableTxnMarkerPartitionResult(Structure):
    partition_index: Int32 = 0
    error_code: Int16 = 0


class WritableTxnMarkerTopicResult(Structure):
    name: String = ""
    partitions: tuple[WritableTxnMarkerPartitionResult, ...] = ()


class WritableTxnMarkerResult(Structure):
    producer_id: Int64 = 0
    topics: tuple[WritableTxnMarkerTopicResult, ...] = ()


class WriteTxnMarkersResponse(Message):
    api_key = 27
    versions = "0-2"
    flexible = "1+"

    markers: tuple[WritableTxnMarkerResult, ...] = ()
