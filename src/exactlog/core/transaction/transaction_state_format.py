"""The key and value formats of `__transaction_state`, which are Kafka's own schemas.

    key, version 0                    value, versions 0 and 1
    type    field                     type    field                          versions
    int16   version                   int16   version
    string  transactional_id          int64   producer_id
                                      int16   producer_epoch
                                      int32   transaction_timeout_ms
                                      int8    transaction_status
                                      array   transaction_partitions         nullable
                                      int64   transaction_last_update_timestamp_ms
                                      int64   transaction_start_timestamp_ms
                                      int64   previous_producer_id           1+, tag 0
                                      int64   next_producer_id               1+, tag 1
                                      int16   client_transaction_version     1+, tag 2
                                      int16   next_producer_epoch            1+, tag 3
                                      int16   last_producer_epoch            1+, tag 10000

    partitions of one topic
    string  topic
    array   partition_ids             int32

Version 1 of the value is flexible (KIP-482); exactlog always writes it. Tag 3 is
for two-phase commit (KIP-939) and is never set. Tag 10000 is our own: after a restart, Kafka forgets which epoch may be
retried and rejects the retry with PRODUCER_FENCED. Every reader of these schemas skips unknown tags.
"""

import struct
from functools import lru_cache
from itertools import groupby
from operator import itemgetter
from typing import Final

from exactlog.core.codec.message_codec import decode
from exactlog.core.codec.varint import encode_uvarint
from exactlog.core.model.errors import DecodeError
from exactlog.core.model.ids import NO_PRODUCER_EPOCH, NO_PRODUCER_ID, ProducerEpoch, ProducerId, TopicPartition
from exactlog.core.transaction.entry import TransactionEntry
from exactlog.core.transaction.states import DEAD, EMPTY, PREPARE_EPOCH_FENCE, TransactionState
from exactlog.core.transaction.transaction_log_schemas import (
    TransactionLogKey,
    TransactionLogPartitions,
    TransactionLogValue,
)

KEY_VERSION: Final = 0
_VALUE_VERSION: Final = 1
_VERSION: Final = struct.Struct(">h")
_STATES: Final = frozenset(TransactionState) - {DEAD, PREPARE_EPOCH_FENCE}
_KEY_HEAD: Final = struct.Struct(">hH")
_VALUE_HEAD: Final = struct.Struct(">hqhib")
_TIMES_AND_TAG_COUNT: Final = struct.Struct(">qqB")
_NO_PARTITIONS: Final = b"\x00"
_EMPTY_SET: Final = b"\x01"
_INT64_TAG: Final = struct.Struct(">BBq")
_INT16_TAG: Final = struct.Struct(">BBh")
_LAST_EPOCH_TAG: Final = struct.Struct(">3sh")
_LAST_EPOCH_PREFIX: Final = encode_uvarint(10_000) + b"\x02"
_USUAL_END: Final = struct.Struct(">qq3sq2sh")
"""The timestamps, the number of tags, and tags 0 and 2. Nearly every value ends so, or with tag 10000 after that."""
_KEYS_CACHED_MAX: Final = 4_096
_SETS_CACHED_MAX: Final = 1_024
# The largest cached set. With the longest names, a set takes about 5 KB and the cache 5 MB.
_PARTITIONS_CACHED_MAX: Final = 16


@lru_cache(maxsize=_KEYS_CACHED_MAX)
def encode_transaction_key(transactional_id: str) -> bytes:
    """Encode a `TransactionLogKey`. The result is cached, because each transaction writes its key up to three times."""
    name = transactional_id.encode()
    return _KEY_HEAD.pack(KEY_VERSION, len(name)) + name


def decode_transaction_key(key: bytes) -> str:
    """Return the transactional id in a key.

    Raises:
        DecodeError: the bytes are not a valid key.
    """
    return decode(TransactionLogKey, KEY_VERSION, key, _VERSION.size).transactional_id


def encode_transaction_value(entry: TransactionEntry) -> bytes:
    """Encode a version 1 `TransactionLogValue`, without the generic codec for speed."""
    head = _VALUE_HEAD.pack(_VALUE_VERSION, entry.producer_id, entry.producer_epoch, entry.timeout_ms, entry.state)
    partitions = entry.partitions
    if entry.state is EMPTY:
        encoded_partitions = _NO_PARTITIONS
    elif not partitions:
        encoded_partitions = _EMPTY_SET
    elif len(partitions) <= _PARTITIONS_CACHED_MAX:
        encoded_partitions = _encode_small_set(partitions)
    else:
        encoded_partitions = _encode_set(partitions)
    previous, version = entry.previous_producer_id, entry.client_transaction_version
    if previous == NO_PRODUCER_ID or not version or entry.next_producer_id != NO_PRODUCER_ID:
        return head + encoded_partitions + _encode_end(entry)
    if entry.last_producer_epoch == NO_PRODUCER_EPOCH:
        count_and_tag, last_tag = b"\x02\x00\x08", b""
    else:
        count_and_tag, last_tag = b"\x03\x00\x08", _LAST_EPOCH_TAG.pack(_LAST_EPOCH_PREFIX, entry.last_producer_epoch)
    end = _USUAL_END.pack(entry.last_update_ms, entry.start_time_ms, count_and_tag, previous, b"\x02\x02", version)
    return b"".join([head, encoded_partitions, end, last_tag])


def _encode_end(entry: TransactionEntry) -> bytes:
    """Encode the timestamps and any combination of tags."""
    tags, tag_count = b"", 0
    if entry.previous_producer_id != NO_PRODUCER_ID:
        tags += _INT64_TAG.pack(0, 8, entry.previous_producer_id)
        tag_count += 1
    if entry.next_producer_id != NO_PRODUCER_ID:
        tags += _INT64_TAG.pack(1, 8, entry.next_producer_id)
        tag_count += 1
    if entry.client_transaction_version:
        tags += _INT16_TAG.pack(2, 2, entry.client_transaction_version)
        tag_count += 1
    if entry.last_producer_epoch != NO_PRODUCER_EPOCH:
        tags += _LAST_EPOCH_TAG.pack(_LAST_EPOCH_PREFIX, entry.last_producer_epoch)
        tag_count += 1
    return _TIMES_AND_TAG_COUNT.pack(entry.last_update_ms, entry.start_time_ms, tag_count) + tags


def _encode_set(partitions: tuple[TopicPartition, ...]) -> bytes:
    by_topic = _by_topic(partitions)
    parts = [encode_uvarint(len(by_topic) + 1)]
    for of_topic in by_topic:
        name, ids = of_topic.topic.encode(), of_topic.partition_ids
        parts += (encode_uvarint(len(name) + 1), name, encode_uvarint(len(ids) + 1), struct.pack(f">{len(ids)}i", *ids))
        parts.append(b"\x00")
    return b"".join(parts)


_encode_small_set = lru_cache(maxsize=_SETS_CACHED_MAX)(_encode_set)
"""A cached encoder, because an application's transactions nearly always use the same partitions."""


def decode_transaction_value(transactional_id: str, value: bytes) -> TransactionEntry:
    """Decode a value of any version.

    Raises:
        DecodeError: the bytes are not a valid value.
    """
    if len(value) < _VERSION.size:
        raise DecodeError(f"a transaction log value of {len(value)} bytes is too short to hold its version")
    decoded = decode(TransactionLogValue, _VERSION.unpack_from(value)[0], value, _VERSION.size)
    if decoded.transaction_status not in _STATES:
        raise DecodeError(f"transactional id {transactional_id}: unknown state {decoded.transaction_status}")
    state = TransactionState(decoded.transaction_status)
    partitions = {
        TopicPartition(of_topic.topic, partition)
        for of_topic in decoded.transaction_partitions or ()
        for partition in of_topic.partition_ids
        if state.is_open  # In other states the partition list is meaningless, whichever broker wrote it.
    }
    return TransactionEntry(
        transactional_id=transactional_id,
        producer_id=ProducerId(decoded.producer_id),
        producer_epoch=ProducerEpoch(decoded.producer_epoch),
        previous_producer_id=ProducerId(decoded.previous_producer_id),
        next_producer_id=ProducerId(decoded.next_producer_id),
        last_producer_epoch=ProducerEpoch(decoded.last_producer_epoch),
        timeout_ms=decoded.transaction_timeout_ms,
        state=state,
        partitions=tuple(sorted(partitions)),
        start_time_ms=decoded.transaction_start_timestamp_ms,
        last_update_ms=decoded.transaction_last_update_timestamp_ms,
        client_transaction_version=decoded.client_transaction_version,
    )


def _by_topic(partitions: tuple[TopicPartition, ...]) -> tuple[TransactionLogPartitions, ...]:
    return tuple(
        TransactionLogPartitions(topic=topic, partition_ids=tuple(partition for _, partition in of_topic))
        for topic, of_topic in groupby(partitions, key=itemgetter(0))
    )
