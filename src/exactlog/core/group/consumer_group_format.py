"""The `__consumer_offsets` records that store a group of the consumer protocol (KIP-848), in Kafka's schemas.

    key: int16 type, string group id, string name        value: int16 version (0), then flexible fields (KIP-482)
    type  name         value
    3     (absent)     `GroupEpoch`
    5     member id    `MemberMetadata`
    6     (absent)     `TargetEpoch`
    7     member id    `MemberTarget`
    8     member id    `MemberAssignment`
    16    regex        `RegexTopics`

Tag 10000 marks a field that only exactlog writes.
"""

import struct
from typing import Annotated, Final

from msgspec import Struct

from exactlog.core.codec.message_codec import decode, encode_bytes
from exactlog.core.codec.message_schema import Message, Structure
from exactlog.core.codec.wire_types import Bytes, Field, Int8, Int32, Int64, String, Uuid
from exactlog.core.model.errors import DecodeError
from exactlog.core.model.ids import ZERO_UUID

_PREFIX: Final = struct.Struct(">h")
_OWN_TAG: Final = 10_000


class _GroupKey(Message):
    versions = "0"
    flexible = "none"

    group_id: String = ""


class _NamedKey(Message):
    versions = "0"
    flexible = "none"

    group_id: String = ""
    name: String = ""


class GroupEpoch(Message):
    """The group epoch, a hash of the subscribed topics' ids and sizes, and the time at which the epoch began."""

    versions = "0"
    flexible = "0+"

    epoch: Int32 = 0
    metadata_hash: Annotated[Int64, Field(tag=0)] = 0
    timestamp: Annotated[Int64, Field(tag=_OWN_TAG)] = 0


class ClassicProtocol(Structure):
    """An assignor that a classic member supports, and its encoded subscription."""

    name: String = ""
    metadata: Bytes = b""


class ClassicMetadata(Structure):
    """The JoinGroup fields of a member that uses the classic protocol."""

    session_timeout_ms: Int32 = 0
    protocols: tuple[ClassicProtocol, ...] = ()


class MemberMetadata(Message):
    """A member. `hidden_topics` match its regex, but it may not describe them."""

    versions = "0"
    flexible = "0+"

    instance_id: String | None = None
    rack_id: String | None = None
    client_id: String = ""
    client_host: String = ""
    subscribed_topic_names: tuple[String, ...] = ()
    subscribed_topic_regex: String | None = ""
    rebalance_timeout_ms: Int32 = -1
    server_assignor: String | None = None
    classic: Annotated[ClassicMetadata | None, Field(tag=0)] = None
    hidden_topics: Annotated[tuple[String, ...], Field(tag=_OWN_TAG)] = ()


class TargetEpoch(Message):
    """The group epoch for which the target assignment was computed, and when."""

    versions = "0"
    flexible = "0+"

    assignment_epoch: Int32 = 0
    assignment_timestamp: Annotated[Int64, Field(tag=0)] = 0


class TopicPartitions(Structure):
    """`assignment_epochs` has the member epoch in which each partition was assigned. A target has none."""

    topic_id: Uuid = ZERO_UUID
    partitions: tuple[Int32, ...] = ()
    assignment_epochs: Annotated[tuple[Int32, ...] | None, Field(tag=0)] = None


class MemberTarget(Message):
    """The partitions that a member is to own."""

    versions = "0"
    flexible = "0+"

    topic_partitions: tuple[TopicPartitions, ...] = ()


class MemberAssignment(Message):
    """The partitions that a member owns now."""

    versions = "0"
    flexible = "0+"

    member_epoch: Int32 = 0
    previous_member_epoch: Int32 = 0
    state: Int8 = 0
    assigned_partitions: tuple[TopicPartitions, ...] = ()
    partitions_pending_revocation: tuple[TopicPartitions, ...] = ()


class RegexTopics(Message):
    """The topics that match a regex. exactlog does not use `version`."""

    versions = "0"
    flexible = "0+"

    topics: tuple[String, ...] = ()
    version: Int64 = 0
    timestamp: Int64 = 0


type Value = GroupEpoch | MemberMetadata | TargetEpoch | MemberTarget | MemberAssignment | RegexTopics

KINDS: Final[dict[int, type[Value]]] = {
    3: GroupEpoch,
    5: MemberMetadata,
    6: TargetEpoch,
    7: MemberTarget,
    8: MemberAssignment,
    16: RegexTopics,
}
_KEY_TYPES: Final = {kind: key_type for key_type, kind in KINDS.items()}
_UNNAMED: Final = (GroupEpoch, TargetEpoch)


class ConsumerGroupRecord(Struct, frozen=True):
    """One key of a group. `name` is a member id, a regex or empty, and `value` is None for a tombstone."""

    group_id: str
    kind: type[Value]
    name: str
    value: Value | None

    def encode_key(self) -> bytes:
        is_named = self.kind not in _UNNAMED
        key = _NamedKey(group_id=self.group_id, name=self.name) if is_named else _GroupKey(group_id=self.group_id)
        return _PREFIX.pack(_KEY_TYPES[self.kind]) + encode_bytes(key, 0)

    def encode_value(self) -> bytes | None:
        return None if self.value is None else _PREFIX.pack(0) + encode_bytes(self.value, 0)


def decode_consumer_group_record(kind: type[Value], key: bytes, value: bytes | None) -> ConsumerGroupRecord:
    """Decode a record whose key has the type prefix of `kind`.

    Raises:
        DecodeError: the key or the value is malformed.
    """
    if kind in _UNNAMED:
        named = _NamedKey(group_id=decode(_GroupKey, 0, key, _PREFIX.size).group_id)
    else:
        named = decode(_NamedKey, 0, key, _PREFIX.size)
    if value is None:
        return ConsumerGroupRecord(named.group_id, kind, named.name, None)
    if value[: _PREFIX.size] != _PREFIX.pack(0):
        raise DecodeError(f"a {kind.__name__} value of group {named.group_id} does not begin with version 0")
    return ConsumerGroupRecord(named.group_id, kind, named.name, decode(kind, 0, value, _PREFIX.size))
