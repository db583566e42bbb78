"""The calls that a workload makes, and the interface that a real broker or a model implements to serve them."""

from typing import Protocol

import msgspec

from exactlog.testing.history_format import NOT_SAID, Batch, Place, PlaceOffset


class Producer(msgspec.Struct, frozen=True):
    """A producer's identity. `transactional_id` is None for a producer without transactions."""

    producer_id: int = NOT_SAID
    producer_epoch: int = NOT_SAID
    transactional_id: str | None = None


NOBODY = Producer()
"""A producer without an id, whose writes are not deduplicated."""


class InitProducer(msgspec.Struct, frozen=True):
    """Requests a producer id and an epoch. The response is `Identified`."""

    transactional_id: str | None


class AddPartitions(msgspec.Struct, frozen=True):
    """Adds a partition to a version 1 transaction. The response is `Response`."""

    producer: Producer
    topic_partition: Place


class AddOffsets(msgspec.Struct, frozen=True):
    """Adds a group to a version 1 transaction. The response is `Response`."""

    producer: Producer
    group: str


class Produce(msgspec.Struct, frozen=True):
    """Writes one batch. The response is `Produced`."""

    producer: Producer
    topic_partition: Place
    values: tuple[str, ...]
    base_sequence: int = NOT_SAID


class CommitOffsets(msgspec.Struct, frozen=True):
    """Commits a group's offsets, in the producer's transaction if it has one. The response is `Response`."""

    producer: Producer
    group: str
    offsets: tuple[PlaceOffset, ...]


class EndTransaction(msgspec.Struct, frozen=True):
    """Ends the transaction. The response is `Identified`, with the id and epoch for the next transaction."""

    producer: Producer
    is_commit: bool


class Fetch(msgspec.Struct, frozen=True):
    """Reads whole batches. The response is `Fetched`."""

    topic_partition: Place
    offset: int
    is_committed: bool
    bytes_max: int


class FetchOffsets(msgspec.Struct, frozen=True):
    """Fetches a group's offsets. The response is `OffsetsFetched`."""

    group: str
    topic_partitions: tuple[Place, ...]
    is_stable: bool


class FindEnd(msgspec.Struct, frozen=True):
    """Requests the last stable offset or the high watermark. The response is `EndFound`."""

    topic_partition: Place
    is_committed: bool


type Call = (
    InitProducer
    | AddPartitions
    | AddOffsets
    | Produce
    | CommitOffsets
    | EndTransaction
    | Fetch
    | FetchOffsets
    | FindEnd
)


class Response(msgspec.Struct, frozen=True):
    """A response, with its Kafka error code."""

    error_code: int = 0


class Identified(Response, frozen=True):
    """A producer id and an epoch, or -1 if the response had none."""

    producer_id: int = NOT_SAID
    producer_epoch: int = NOT_SAID


class Produced(Response, frozen=True):
    """The offset of the written batch."""

    base_offset: int = NOT_SAID


class Fetched(Response, frozen=True):
    """Whole batches and the partition's offsets. The first batch may begin before the requested offset."""

    batches: tuple[Batch, ...] = ()
    high_watermark: int = NOT_SAID
    last_stable_offset: int = NOT_SAID
    log_start_offset: int = NOT_SAID
    aborted: tuple[tuple[int, int], ...] | None = None


class OffsetsFetched(Response, frozen=True):
    """The offsets of a group."""

    offsets: tuple[PlaceOffset, ...] = ()


class EndFound(Response, frozen=True):
    """A partition's last stable offset or high watermark."""

    offset: int = NOT_SAID


class Session(Protocol):
    """A connection with at most one call in flight."""

    def start(self, call: Call) -> None:
        """Send a call. A connection failure is reported by `finish`."""

    def finish(self) -> Response | None:
        """Wait for the response. Return None if it was lost, in which case the call's outcome is unknown."""

    def drop(self) -> None:
        """Close the connection, even with a call in flight. The next call reconnects."""


class System(Protocol):
    """A broker that a workload runs against."""

    @property
    def transaction_version(self) -> int:
        """2 if writes join a transaction implicitly and each transaction has its own epoch; otherwise 1."""

    def create_topic(self, name: str, partition_count: int) -> None:
        """Create a topic, which must not exist yet."""

    def connect(self) -> Session:
        """Return a new connection."""

    def crash(self) -> None:
        """Kill the broker and restart it."""

    def close(self) -> None:
        """Close all connections."""
