"""CreateTopics (key 19).

- v1: `validate_only` and error messages.
- v3: changes throttling only.
- v4: -1 selects the default partition count or replication factor (KIP-464).
- v5: returns the new topic's configuration (KIP-525).
- v6: THROTTLING_QUOTA_EXCEEDED (KIP-599).
- v7: topic ids (KIP-516).
"""

from typing import Annotated

from exactlog.core.codec.message_schema import Message, Structure
from exactlog.core.codec.wire_types import Bool, Field, Int8, Int16, Int32, String, Uuid
from exactlog.core.model.ids import ZERO_UUID


class CreatableReplicaAssignment(Structure):
    partition_index: Int32 = 0
    broker_ids: tuple[Int32, ...] = ()


class CreatableTopicConfig(Structure):
    name: String = ""
    value: String | None = ""


class CreatableTopic(Structure):
    name: String = ""
    num_partitions: Int32 = 0
    replication_factor: Int16 = 0
    assignments: tuple[CreatableReplicaAssignment, ...] = ()
    configs: tuple[CreatableTopicConfig, ...] = ()


class CreateTopicsRequest(Message):
    api_key = 19
    versions = "0-7"
    flexible = "5+"

    topics: tuple[CreatableTopic, ...] = ()
    timeout_ms: Int32 = 60000
    validate_only: Annotated[Bool, Field("1+")] = False


class CreatableTopicConfigs(Structure):
    name: String = ""
    value: String | None = ""
    read_only: Bool = False
    config_source: Int8 = -1
    is_sensitive: Bool = False


class CreatableTopicResult(Structure):
    """`topic_config_error_code` explains why the configuration is omitted."""

    name: String = ""
    topic_id: Annotated[Uuid, Field("7+", ignorable=True)] = ZERO_UUID
    error_code: Int16 = 0
    error_message: Annotated[String | None, Field("1+", ignorable=True)] = ""
    topic_config_error_code: Annotated[Int16, Field("5+", tag=0, ignorable=True)] = 0
    num_partitions: Annotated[Int32, Field("5+", ignorable=True)] = -1
    replication_factor: Annotated[Int16, Field("5+", ignorable=True)] = -1
    configs: Annotated[tuple[CreatableTopicConfigs, ...] | None, Field("5+", ignorable=True)] = ()


class CreateTopicsResponse(Message):
    api_key = 19
    versions = "0-7"
    flexible = "5+"

    throttle_time_ms: Annotated[Int32, Field("2+", ignorable=True)] = 0
    topics: tuple[CreatableTopicResult, ...] = ()
