"""The `__consumer_offsets` records that store share groups and group settings.

    key: int16 type (10000), int8 kind, string group id, string member id, uuid topic id, int32 partition
    value: int16 version (0), then flexible fields (KIP-482)

Kafka has no such type, so its tools and earlier releases skip these records. The shard's table keeps them as bytes.
"""

from enum import IntEnum
from typing import Final, TypeVar

from exactlog.core.codec.message_codec import decode, encode_bytes
from exactlog.core.codec.message_schema import Message, Structure
from exactlog.core.codec.wire_types import Int8, Int16, Int32, Int64, String, Uuid
from exactlog.core.group.group_record import SHARE_KEY_PREFIX
from exactlog.core.model.decisions import UnknownRecord
from exactlog.core.model.ids import ZERO_UUID

_VERSION: Final = b"\x00\x00"

Value = TypeVar("Value", bound=Message)


class ShareKind(IntEnum):
    """What a record stores."""

    SETTINGS = 0
    GROUP = 1
    MEMBER = 2
    WINDOW = 3


class ShareKey(Message):
    """The fields that a kind does not need keep their defaults."""

    versions = "0"
    flexible = "none"

    kind: Int8 = 0
    group_id: String = ""
    member_id: String = ""
    topic_id: Uuid = ZERO_UUID
    partition: Int32 = 0


class StoredSetting(Structure):
    name: String = ""
    value: String = ""


class StoredSettings(Message):
    versions = "0"
    flexible = "0+"

    settings: tuple[StoredSetting, ...] = ()


class StoredGroup(Message):
    versions = "0"
    flexible = "0+"

    epoch: Int32 = 0


class AssignedTopic(Structure):
    topic_id: Uuid = ZERO_UUID
    partition_count: Int32 = 0


class StoredMember(Message):
    versions = "0"
    flexible = "0+"

    epoch: Int32 = 0
    previous_epoch: Int32 = 0
    session_timeout_ms: Int32 = 0
    rack_id: String | None = None
    client_id: String = ""
    client_host: String = ""
    topic_names: tuple[String, ...] = ()
    assignment: tuple[AssignedTopic, ...] = ()


class StoredRun(Structure):
    """The offsets from the end of the previous run up to `end_offset`. A count of -1 means that they are finished."""

    end_offset: Int64 = 0
    delivery_count: Int16 = 0


class StoredWindow(Message):
    """`first_partition_count` is the size that the topic had when the group began to read it."""

    versions = "0"
    flexible = "0+"

    start_offset: Int64 = 0
    first_partition_count: Int32 = 0
    runs: tuple[StoredRun, ...] = ()


def encode_share_record(key: ShareKey, value: Message | None) -> UnknownRecord:
    """Encode a record. The value None deletes the key."""
    encoded = None if value is None else _VERSION + encode_bytes(value, 0)
    return UnknownRecord(SHARE_KEY_PREFIX + encode_bytes(key, 0), encoded)


def decode_share_key(key: bytes) -> ShareKey:
    """Decode a key, or raise `DecodeError`."""
    return decode(ShareKey, 0, key, len(SHARE_KEY_PREFIX))


def decode_share_value(kind: type[Value], value: bytes) -> Value:
    """Decode a value, or raise `DecodeError`."""
    return decode(kind, int.from_bytes(value[: len(_VERSION)]), value, len(_VERSION))
