"""The `__consumer_offsets` record that stores a group's membership, in Kafka's schema.

    key, version 2                    value, versions 0 to 4
    type    field                     type    field                    versions
    int16   version                   int16   version
    string  group                     string  protocol_type
                                      int32   generation
                                      string  protocol                 nullable
                                      string  leader                   nullable
                                      int64   current_state_timestamp  2+
                                      array   members

    a member
    string  member_id
    string  group_instance_id         3+, nullable
    string  client_id
    string  client_host
    int32   rebalance_timeout         1+
    int32   session_timeout
    bytes   subscription              the member's metadata for the selected protocol
    bytes   assignment

Value version 4 is flexible (KIP-482). Like Apache Kafka 4.4, exactlog writes key version 2 and value version 3.
"""

import struct
from typing import Annotated, Final

from exactlog.core.codec.message_codec import decode, encode_bytes
from exactlog.core.codec.message_schema import Message, Structure
from exactlog.core.codec.wire_types import Bytes, Field, Int32, Int64, String
from exactlog.core.model.errors import DecodeError

KEY_VERSION: Final = 2
_VALUE_VERSION: Final = 3
_VERSION: Final = struct.Struct(">h")


class GroupMetadataKey(Message):
    versions = "2"
    flexible = "none"

    group: String = ""


class GroupMetadataMember(Structure):
    """One member of a generation, with its assignment."""

    member_id: String = ""
    group_instance_id: Annotated[String | None, Field("3+", ignorable=True)] = None
    client_id: String = ""
    client_host: String = ""
    rebalance_timeout: Annotated[Int32, Field("1+", ignorable=True)] = -1
    session_timeout: Int32 = 0
    subscription: Bytes = b""
    assignment: Bytes = b""


class GroupMetadata(Message):
    """One generation of a group; without members the group is empty."""

    versions = "0-4"
    flexible = "4+"

    protocol_type: String = ""
    generation: Int32 = 0
    protocol: String | None = None
    leader: String | None = None
    current_state_timestamp: Annotated[Int64, Field("2+", ignorable=True)] = -1
    members: tuple[GroupMetadataMember, ...] = ()


def encode_group_metadata_key(group_id: str) -> bytes:
    """Encode a key, including its version prefix."""
    return _VERSION.pack(KEY_VERSION) + encode_bytes(GroupMetadataKey(group=group_id), KEY_VERSION)


def decode_group_metadata_key(key: bytes) -> str:
    """Decode the group id that follows the key's version prefix.

    Raises:
        DecodeError: the key is malformed.
    """
    return decode(GroupMetadataKey, KEY_VERSION, key, _VERSION.size).group


def encode_group_metadata(metadata: GroupMetadata) -> bytes:
    """Encode a value, including its version prefix."""
    return _VERSION.pack(_VALUE_VERSION) + encode_bytes(metadata, _VALUE_VERSION)


def decode_group_metadata(value: bytes) -> GroupMetadata:
    """Decode a value of any version.

    Raises:
        DecodeError: the value is malformed.
    """
    if len(value) < _VERSION.size:
        raise DecodeError(f"a group metadata value has {len(value)} bytes, too few for its version prefix")
    return decode(GroupMetadata, _VERSION.unpack_from(value)[0], value, _VERSION.size)
