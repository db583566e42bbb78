"""DescribeCluster (key 60).

- v1: describes brokers or controllers (KIP-919).
- v2: fenced brokers (KIP-1073).

In a tagged field of its own, the leader of an exactlog cluster returns the status of its members as JSON.
"""

from typing import Annotated

from exactlog.core.codec.message_schema import Message, Structure
from exactlog.core.codec.wire_types import Bool, Bytes, Field, Int8, Int16, Int32, String
from exactlog.core.protocol.messages.produce import FIRST_TAG_OF_OUR_OWN


class DescribeClusterRequest(Message):
    """`endpoint_type` is 1 for brokers and 2 for controllers."""

    api_key = 60
    versions = "0-2"
    flexible = "0+"

    include_cluster_authorized_operations: Bool = False
    endpoint_type: Annotated[Int8, Field("1+")] = 1
    include_fenced_brokers: Annotated[Bool, Field("2+")] = False
    include_status: Annotated[Bool, Field("0+", tag=FIRST_TAG_OF_OUR_OWN)] = False


class DescribeClusterBroker(Structure):
    broker_id: Int32 = 0
    host: String = ""
    port: Int32 = 0
    rack: String | None = None
    is_fenced: Annotated[Bool, Field("2+")] = False


class DescribeClusterResponse(Message):
    api_key = 60
    versions = "0-2"
    flexible = "0+"

    throttle_time_ms: Int32 = 0
    error_code: Int16 = 0
    error_message: String | None = None
    endpoint_type: Annotated[Int8, Field("1+")] = 1
    cluster_id: String = ""
    controller_id: Int32 = -1
    brokers: tuple[DescribeClusterBroker, ...] = ()
    cluster_authorized_operations: Int32 = -(2**31)
    status: Annotated[Bytes, Field("0+", tag=FIRST_TAG_OF_OUR_OWN)] = b""
