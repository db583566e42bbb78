"""The isolation level of a read (KIP-98)."""

from enum import IntEnum


class IsolationLevel(IntEnum):
    """Whether a reader sees records of open and aborted transactions. The numbers are those in Kafka's requests."""

    READ_UNCOMMITTED = 0
    READ_COMMITTED = 1
