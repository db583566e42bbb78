"""Kafka's schemas for `__transaction_state`. `transaction_state_format` describes and uses them."""

from typing import Annotated

from exactlog.core.codec.message_schema import Message, Structure
from exactlog.core.codec.wire_types import Field, Int8, Int16, Int32, Int64, String


class TransactionLogKey(Message):
    versions = "0"
    flexible = "none"

    transactional_id: String = ""


class TransactionLogPartitions(Structure):
    """Partitions of one topic."""

    topic: String = ""
    partition_ids: tuple[Int32, ...] = ()


class TransactionLogValue(Message):
    versions = "0-1"
    flexible = "1+"

    producer_id: Int64 = 0
    previous_producer_id: Annotated[Int64, Field("1+", tag=0, ignorable=True)] = -1
    next_producer_id: Annotated[Int64, Field("1+", tag=1, ignorable=True)] = -1
    producer_epoch: Int16 = 0
    transaction_timeout_ms: Int32 = 0
    transaction_status: Int8 = 0
    transaction_partitions: tuple[TransactionLogPartitions, ...] | None = None
    transaction_last_update_timestamp_ms: Int64 = 0
    transaction_start_timestamp_ms: Int64 = 0
    client_transaction_version: Annotated[Int16, Field("1+", tag=2, ignorable=True)] = 0
    next_producer_epoch: Annotated[Int16, Field("1+", tag=3, ignorable=True)] = -1
    last_producer_epoch: Annotated[Int16, Field("1+", tag=10_000, ignorable=True)] = -1
