"""The `__consumer_offsets` records that store share groups and group settings.

    key: int16 type (10000), int8 kind, string group id, string member id, uuid topic id, int32 partition
    value: int16 version (0 or 1), then flexible fields (KIP-482)

Kafka has no such type, so its tools and earlier releases skip these records. The shard's table keeps them as bytes.
Version 1 is written only for values that concern a dead-letter topic, which needs cluster format 4.

A separate run has the key type 10001, because release 1.1 rejects an unknown kind but skips an unknown type. That
release then sees a window without runs: it loses no record, but delivers the finished ones in it again.
"""

from enum import IntEnum
from typing import Annotated, Final

from exactlog.core.codec.message_codec import decode, encode_bytes
from exactlog.core.codec.message_schema import Message, Structure
from exactlog.core.codec.wire_types import Field, Int8, Int16, Int32, Int64, String, Uuid
from exactlog.core.group.group_record import SHARE_KEY_PREFIX, SHARE_RUN_KEY_PREFIX
from exactlog.core.model.decisions import UnknownRecord
from exactlog.core.model.ids import ZERO_UUID

_VERSION_BYTES: Final = 2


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


class StoredOwner(Structure):
    """The client that last changed a group's dead-letter settings. Its permissions apply to every dead letter."""

    principal: String = ""
    host: String = ""
    client_id: String | None = None


class StoredSettings(Message):
    versions = "0-1"
    flexible = "0+"

    settings: tuple[StoredSetting, ...] = ()
    owner: Annotated[StoredOwner | None, Field("1+")] = None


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
    """The offsets from the end of the previous run up to `end_offset`. A count of -1 means that they are finished.

    `failure` is a `FailureCause` while they wait for their dead letters, and otherwise 0.
    """

    end_offset: Int64 = 0
    delivery_count: Int16 = 0
    failure: Annotated[Int8, Field("1+")] = 0


class RunKey(Message):
    versions = "0"
    flexible = "none"

    group_id: String = ""
    topic_id: Uuid = ZERO_UUID
    partition: Int32 = 0
    first_offset: Int64 = 0


class SeparateRun(Message):
    """Unfinished offsets in a record of their own, which needs cluster format 5. The fields are `StoredRun`'s."""

    versions = "0"
    flexible = "0+"

    end_offset: Int64 = 0
    delivery_count: Int16 = 0
    failure: Int8 = 0


class StoredIntent(Structure):
    """Announces an append of dead letters. If it has happened, the letters are at or after this position."""

    topic_id: Uuid = ZERO_UUID
    partition: Int32 = 0
    offset: Int64 = 0


class StoredWindow(Message):
    """`first_partition_count` is the size that the topic had when the group began to read it.

    The totals of failed records are tagged fields, which earlier releases skip. So is `separate_runs_end`. If it is
    not 0, `runs` is empty, and each offset below it is finished unless a `SeparateRun` has it.
    """

    versions = "0-1"
    flexible = "0+"

    start_offset: Int64 = 0
    first_partition_count: Int32 = 0
    runs: tuple[StoredRun, ...] = ()
    intent: Annotated[StoredIntent | None, Field("1+")] = None
    rejected: Annotated[Int64, Field("0+", tag=0)] = 0
    exhausted: Annotated[Int64, Field("0+", tag=1)] = 0
    expired: Annotated[Int64, Field("0+", tag=2)] = 0
    separate_runs_end: Annotated[Int64, Field("0+", tag=3)] = 0


def encode_share_record(key: ShareKey | RunKey, value: Message | None) -> UnknownRecord:
    """Encode a record in the lowest version that can hold it. The value None deletes the key."""
    encoded = None
    if value is not None:
        version = 1 if _concerns_dead_letters(value) else 0
        encoded = version.to_bytes(_VERSION_BYTES) + encode_bytes(value, version)
    prefix = SHARE_RUN_KEY_PREFIX if isinstance(key, RunKey) else SHARE_KEY_PREFIX
    return UnknownRecord(prefix + encode_bytes(key, 0), encoded)


def _concerns_dead_letters(value: Message) -> bool:
    if isinstance(value, StoredWindow):
        return value.intent is not None or any(run.failure for run in value.runs)
    return isinstance(value, StoredSettings) and value.owner is not None


def decode_share_key(key: bytes) -> ShareKey | RunKey:
    """Decode a key, or raise `DecodeError`."""
    if key.startswith(SHARE_RUN_KEY_PREFIX):
        return decode(RunKey, 0, key, len(SHARE_RUN_KEY_PREFIX))
    return decode(ShareKey, 0, key, len(SHARE_KEY_PREFIX))


def decode_share_value[Value: Message](kind: type[Value], value: bytes) -> Value:
    """Decode a value, or raise `DecodeError`."""
    return decode(kind, int.from_bytes(value[:_VERSION_BYTES]), value, _VERSION_BYTES)
