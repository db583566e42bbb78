"""The subscriptions and assignments that consumer group members exchange as opaque bytes via the coordinator.

Each blob starts with its version and uses the non-compact protocol types. A number is the field's first version:

    subscription                          assignment
    version         int16                 version       int16
    topics          [string]              partitions    [topic string, partitions [int32]]
    user_data       bytes or null         user_data     bytes or null
    owned           1  [topic string, partitions [int32]]
    generation_id   2  int32
    rack_id         3  string or null

Versions 0 to 3 are known. Later versions may only append fields, so they are read as version 3. This module writes
version 1, which all current clients read. The later fields are only hints for assignors.

Source: Apache Kafka's ConsumerProtocol (KIP-429, KIP-792, KIP-881).
"""

import struct
from collections import defaultdict
from collections.abc import Iterable
from typing import Annotated, Final

import msgspec

from exactlog.core.codec.message_codec import decode, encode_bytes
from exactlog.core.codec.message_schema import Message, Structure, versions_of
from exactlog.core.codec.wire_types import Bytes, Field, Int32, String
from exactlog.core.model.errors import DecodeError
from exactlog.core.model.ids import TopicPartition

PROTOCOL_TYPE: Final = "consumer"
"""The protocol type of consumer groups."""

WRITTEN_VERSION: Final = 1

_VERSION: Final = struct.Struct(">h")


class _PartitionsOfTopic(Structure):
    topic: String = ""
    partitions: tuple[Int32, ...] = ()


class _SubscriptionPrefix(Message):
    """The prefix that all versions of a subscription share."""

    versions = "0"
    flexible = "none"

    topics: tuple[String, ...] = ()


class _SubscriptionMessage(Message):
    """The body of a subscription, after its version."""

    versions = "0-3"
    flexible = "none"

    topics: tuple[String, ...] = ()
    user_data: Bytes | None = None
    owned_partitions: Annotated[tuple[_PartitionsOfTopic, ...], Field("1+", ignorable=True)] = ()
    generation_id: Annotated[Int32, Field("2+", ignorable=True)] = -1
    rack_id: Annotated[String | None, Field("3+", ignorable=True)] = None


class _AssignmentMessage(Message):
    """The body of an assignment, after its version."""

    versions = "0-3"
    flexible = "none"

    assigned_partitions: tuple[_PartitionsOfTopic, ...] = ()
    user_data: Bytes | None = None


class Subscription(msgspec.Struct, frozen=True):
    """A member's subscription.

    Attributes:
        topics: the subscribed topics.
        owned: the partitions that the member owns, or None if its version does not report them.
    """

    topics: tuple[str, ...]
    owned: tuple[TopicPartition, ...] | None = None
    rack_id: str | None = None


def encode_subscription(topics: Iterable[str]) -> bytes:
    """Encode the JoinGroup metadata of a member that owns no partitions."""
    return _VERSION.pack(WRITTEN_VERSION) + encode_bytes(_SubscriptionMessage(topics=tuple(topics)), WRITTEN_VERSION)


def decode_subscription(metadata: bytes) -> Subscription:
    """Decode a member's metadata, of any version.

    Raises:
        DecodeError: the bytes are not a subscription.
    """
    message, version = _decode(_SubscriptionMessage, metadata, "subscription")
    return Subscription(message.topics, None if version < 1 else _flatten(message.owned_partitions), message.rack_id)


def decode_subscribed_topics(metadata: bytes) -> frozenset[str]:
    """Decode only the topics of a subscription, which is all that the coordinator needs.

    Raises:
        DecodeError: the bytes are not a subscription.
    """
    if len(metadata) < _VERSION.size or _VERSION.unpack_from(metadata)[0] < 0:
        raise DecodeError(
            f"invalid consumer protocol subscription: its version is {metadata[: _VERSION.size].hex() or 'missing'}"
        )
    return frozenset(decode(_SubscriptionPrefix, 0, metadata, _VERSION.size).topics)


def encode_assignment(partitions: Iterable[TopicPartition], *, subscription: bytes | None = None) -> bytes:
    """Encode one member's assignment, in the version of its valid `subscription` if that is given."""
    version = WRITTEN_VERSION
    if subscription is not None:
        version = min(_VERSION.unpack_from(subscription)[0], versions_of(_AssignmentMessage).highest)
    by_topic: defaultdict[str, list[int]] = defaultdict(list)
    for topic_partition in partitions:
        by_topic[topic_partition.topic].append(topic_partition.partition)
    assigned = tuple(_PartitionsOfTopic(topic=topic, partitions=tuple(found)) for topic, found in by_topic.items())
    message = _AssignmentMessage(assigned_partitions=assigned)
    return _VERSION.pack(version) + encode_bytes(message, version)


def decode_assignment(assignment: bytes) -> tuple[TopicPartition, ...]:
    """Decode a member's assigned partitions. Empty bytes mean that the group has no assignment yet.

    Raises:
        DecodeError: the bytes are not an assignment.
    """
    if not assignment:
        return ()
    message, _ = _decode(_AssignmentMessage, assignment, "assignment")
    return _flatten(message.assigned_partitions)


def has_user_data(assignment: bytes) -> bool:
    """Return whether a valid assignment has data of its assignor besides the partitions."""
    return bool(assignment and _decode(_AssignmentMessage, assignment, "assignment")[0].user_data)


def _decode[AnyMessage: Message](kind: type[AnyMessage], blob: bytes, what: str) -> tuple[AnyMessage, int]:
    version = _VERSION.unpack_from(blob)[0] if len(blob) >= _VERSION.size else -1
    if version < 0:
        raise DecodeError(
            f"invalid consumer protocol {what}: its version is {blob[: _VERSION.size].hex() or 'missing'}"
        )
    known = min(version, versions_of(kind).highest)
    return decode(kind, known, blob, _VERSION.size), version


def _flatten(by_topic: Iterable[_PartitionsOfTopic]) -> tuple[TopicPartition, ...]:
    return tuple(TopicPartition(found.topic, partition) for found in by_topic for partition in found.partitions)
