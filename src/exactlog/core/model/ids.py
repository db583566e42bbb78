"""Distinct types for ids and counters, so that the type checker catches an offset passed as a producer id."""

from typing import NamedTuple, NewType
from uuid import UUID

BrokerId = NewType("BrokerId", int)
Offset = NewType("Offset", int)
ProducerId = NewType("ProducerId", int)
ProducerEpoch = NewType("ProducerEpoch", int)
LeaderEpoch = NewType("LeaderEpoch", int)
TimestampMs = NewType("TimestampMs", int)
DeltaVersion = NewType("DeltaVersion", int)

NO_PRODUCER_ID = ProducerId(-1)
NO_PRODUCER_EPOCH = ProducerEpoch(-1)
NO_SEQUENCE = -1
NO_TIMESTAMP = TimestampMs(-1)
ZERO_UUID = UUID(int=0)


class TopicPartition(NamedTuple):
    """A partition, identified by topic name and index."""

    topic: str
    partition: int

    def __str__(self) -> str:
        return f"{self.topic}-{self.partition}"
