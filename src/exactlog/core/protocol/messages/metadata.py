"""Metadata (key 3).

- v0: an empty topic list selects all topics.
- v1: null selects all topics and an empty list none; adds racks and the controller id.
- v4: `allow_auto_topic_creation`.
- v5: offline replicas (KIP-112).
- v6: changes throttling only.
- v7: leader epochs (KIP-320).
- v8: authorized operations (KIP-430).
- v10: topic ids (KIP-516).
- v11: the cluster's authorized operations move to DescribeCluster (KIP-700).
- v12: topics can be requested by id.
- v13: a top-level error code (KIP-1102).
"""

from typing import Annotated

from exactlog.core.codec.message_schema import Message, Structure
from exactlog.core.codec.wire_types import Bool, Field, Int16, Int32, String, Uuid
from exactlog.core.model.ids import ZERO_UUID


class MetadataRequestTopic(Structure):
    topic_id: Annotated[Uuid, Field("10+", ignorable=True)] = ZERO_UUID
    name: Annotated[String | None, Field(nullable="10+")] = ""


class MetadataRequest(Message):
    api_key = 3
    versions = "0-13"
    flexible = "9+"

    topics: Annotated[tuple[MetadataRequestTopic, ...] | None, Field(nullable="1+")] = ()
    allow_auto_topic_creation: Annotated[Bool, Field("4+")] = True
    include_cluster_authorized_operations: Annotated[Bool, Field("8-10")] = False
    include_topic_authorized_operations: Annotated[Bool, Field("8+")] = False


class MetadataResponseBroker(Structure):
    node_id: Int32 = 0
    host: String = ""
    port: Int32 = 0
    rack: Annotated[String | None, Field("1+", ignorable=True)] = None


class MetadataResponsePartition(Structure):
    error_code: Int16 = 0
    partition_index: Int32 = 0
    leader_id: Int32 = 0
    leader_epoch: Annotated[Int32, Field("7+", ignorable=True)] = -1
    replica_nodes: tuple[Int32, ...] = ()
    isr_nodes: tuple[Int32, ...] = ()
    offline_replicas: Annotated[tuple[Int32, ...], Field("5+", ignorable=True)] = ()


class MetadataResponseTopic(Structure):
    error_code: Int16 = 0
    name: Annotated[String | None, Field(nullable="12+")] = ""
    topic_id: Annotated[Uuid, Field("10+", ignorable=True)] = ZERO_UUID
    is_internal: Annotated[Bool, Field("1+", ignorable=True)] = False
    partitions: tuple[MetadataResponsePartition, ...] = ()
    topic_authorized_operations: Annotated[Int32, Field("8+")] = -(2**31)


class MetadataResponse(Message):
    api_key = 3
    versions = "0-13"
    flexible = "9+"

    throttle_time_ms: Annotated[Int32, Field("3+", ignorable=True)] = 0
    brokers: tuple[MetadataResponseBroker, ...] = ()
    cluster_id: Annotated[String | None, Field("2+", ignorable=True)] = None
    controller_id: Annotated[Int32, Field("1+", ignorable=True)] = -1
    topics: tuple[MetadataResponseTopic, ...] = ()
    cluster_authorized_operations: Annotated[Int32, Field("8-10")] = -(2**31)
    error_code: Annotated[Int16, Field("13+", ignorable=True)] = 0
