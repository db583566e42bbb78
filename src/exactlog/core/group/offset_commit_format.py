"""The `__consumer_offsets` record that stores a committed offset, in Kafka's schema.

    key, versions 0 and 1             value, versions 0 to 4
    type    field                     type    field                 versions
    int16   version                   int16   version
    string  group                     int64   offset
    string  topic                     int32   leader_epoch          3+
    int32   partition                 string  metadata
                                      int64   commit_timestamp
                                      int64   expire_timestamp      1
                                      uuid    topic_id              4+, tag 0
                                      bool    is_transactional      4+, tag 10000

Value version 4 is flexible (KIP-482). Like Apache Kafka 4.4, exactlog writes key version 1 and value version 4, or
value version 1 if the offset has its own expiry time. Tag 10000 is exactlog's own, and other readers skip it.
"""

import struct
from typing import Annotated, Final

from exactlog.core.codec.message_codec import decode, encode_bytes
from exactlog.core.codec.message_schema import Message
from exactlog.core.codec.wire_types import Bool, Field, Int32, Int64, String, Uuid
from exactlog.core.group.requests import NO_EXPIRY, CommittedOffset
from exactlog.core.model.errors import DecodeError
from exactlog.core.model.ids import ZERO_UUID, Offset
from exactlog.core.protocol.messages.produce import FIRST_TAG_OF_OUR_OWN

KEY_VERSIONS: Final = (0, 1)
_KEY_VERSION: Final = 1
_VALUE_VERSION: Final = 4
_VALUE_VERSION_WITH_EXPIRY: Final = 1
_VERSION: Final = struct.Struct(">h")


class OffsetCommitKey(Message):
    versions = "0-1"
    flexible = "none"

    group: String = ""
    topic: String = ""
    partition: Int32 = 0


class OffsetCommitValue(Message):
    versions = "0-4"
    flexible = "4+"

    offset: Int64 = 0
    leader_epoch: Annotated[Int32, Field("3+", ignorable=True)] = -1
    metadata: String = ""
    commit_timestamp: Int64 = 0
    expire_timestamp: Annotated[Int64, Field("1", ignorable=True)] = -1
    topic_id: Annotated[Uuid, Field("4+", tag=0, ignorable=True)] = ZERO_UUID
    is_transactional: Annotated[Bool, Field("4+", tag=FIRST_TAG_OF_OUR_OWN)] = False


def encode_offset_commit_key(key: OffsetCommitKey) -> bytes:
    """Encode a key, including its version prefix."""
    return _VERSION.pack(_KEY_VERSION) + encode_bytes(key, _KEY_VERSION)


def decode_offset_commit_key(key: bytes, *, version: int) -> OffsetCommitKey:
    """Decode the key that follows the version prefix.

    Raises:
        DecodeError: the key is malformed.
    """
    return decode(OffsetCommitKey, version, key, _VERSION.size)


def encode_committed_offset(committed: CommittedOffset) -> bytes:
    """Encode a value, including its version prefix."""
    version = _VALUE_VERSION if committed.expire_timestamp_ms == NO_EXPIRY else _VALUE_VERSION_WITH_EXPIRY
    value = OffsetCommitValue(
        offset=committed.offset,
        leader_epoch=committed.leader_epoch,
        metadata=committed.metadata,
        commit_timestamp=committed.commit_timestamp_ms,
        expire_timestamp=committed.expire_timestamp_ms,
        topic_id=committed.topic_id,
        is_transactional=committed.is_transactional,
    )
    return _VERSION.pack(version) + encode_bytes(value, version)


def decode_committed_offset(value: bytes) -> CommittedOffset:
    """Decode a value of any version.

    Raises:
        DecodeError: the value is malformed.
    """
    if len(value) < _VERSION.size:
        raise DecodeError(f"a committed offset value has {len(value)} bytes, too few for its version prefix")
    decoded = decode(OffsetCommitValue, _VERSION.unpack_from(value)[0], value, _VERSION.size)
    return CommittedOffset(
        offset=Offset(decoded.offset),
        leader_epoch=decoded.leader_epoch,
        metadata=decoded.metadata,
        commit_timestamp_ms=decoded.commit_timestamp,
        expire_timestamp_ms=decoded.expire_timestamp,
        topic_id=decoded.topic_id,
        is_transactional=decoded.is_transactional,
    )
