"""The records in `__consumer_offsets`, the group coordinator's log.

The key's version identifies the record type. Types that exactlog does not write are preserved as bytes. So are the
records of share groups, which `share.share_group_format` decodes.
"""

import struct
from typing import Final

from msgspec import Struct

from exactlog.core.group.consumer_group_format import KINDS, ConsumerGroupRecord, decode_consumer_group_record
from exactlog.core.group.group_metadata_format import (
    KEY_VERSION,
    GroupMetadata,
    decode_group_metadata,
    decode_group_metadata_key,
    encode_group_metadata,
    encode_group_metadata_key,
)
from exactlog.core.group.offset_commit_format import (
    KEY_VERSIONS,
    OffsetCommitKey,
    decode_committed_offset,
    decode_offset_commit_key,
    encode_committed_offset,
    encode_offset_commit_key,
)
from exactlog.core.group.requests import CommittedOffset
from exactlog.core.model.decisions import UnknownRecord
from exactlog.core.model.errors import DecodeError
from exactlog.core.model.ids import TopicPartition

SHARE_KEY_PREFIX: Final = (10_000).to_bytes(2)
SHARE_RUN_KEY_PREFIX: Final = (10_001).to_bytes(2)
_KEY_KIND: Final = struct.Struct(">h")


class OffsetCommitRecord(Struct, frozen=True):
    """A group's offset in a partition. `committed` is None for a tombstone."""

    group_id: str
    topic_partition: TopicPartition
    committed: CommittedOffset | None

    def encode_key(self) -> bytes:
        topic, partition = self.topic_partition
        return encode_offset_commit_key(OffsetCommitKey(group=self.group_id, topic=topic, partition=partition))

    def encode_value(self) -> bytes | None:
        return None if self.committed is None else encode_committed_offset(self.committed)


class GroupMetadataRecord(Struct, frozen=True):
    """A generation of a group. `metadata` is None for a tombstone."""

    group_id: str
    metadata: GroupMetadata | None

    def encode_key(self) -> bytes:
        return encode_group_metadata_key(self.group_id)

    def encode_value(self) -> bytes | None:
        return None if self.metadata is None else encode_group_metadata(self.metadata)


type GroupRecord = OffsetCommitRecord | GroupMetadataRecord | ConsumerGroupRecord | UnknownRecord


def decode_record(key: bytes, value: bytes | None) -> GroupRecord:
    """Decode a record of `__consumer_offsets`.

    Raises:
        DecodeError: the key or the value is truncated or malformed.
    """
    if len(key) < _KEY_KIND.size:
        raise DecodeError(f"a group record's key has {len(key)} bytes, too few for its version prefix")
    kind = _KEY_KIND.unpack_from(key)[0]
    if kind in KEY_VERSIONS:
        parts = decode_offset_commit_key(key, version=kind)
        committed = None if value is None else decode_committed_offset(value)
        return OffsetCommitRecord(parts.group, TopicPartition(parts.topic, parts.partition), committed)
    if kind == KEY_VERSION:
        metadata = None if value is None else decode_group_metadata(value)
        return GroupMetadataRecord(decode_group_metadata_key(key), metadata)
    if kind in KINDS:
        return decode_consumer_group_record(KINDS[kind], key, value)
    return UnknownRecord(bytes(key), None if value is None else bytes(value))
