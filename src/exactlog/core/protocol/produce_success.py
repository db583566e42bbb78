"""Encodes the most frequent response: one partition's batch was appended.

Such responses of one partition differ only in three adjacent numbers. The bytes around them are taken from the general
encoder and cached.
"""

import struct
from functools import lru_cache
from typing import Final
from uuid import UUID

from exactlog.core.codec.message_codec import encode_bytes
from exactlog.core.protocol.messages.produce import (
    PartitionProduceResponse,
    ProduceResponse,
    TopicProduceData,
    TopicProduceResponse,
)

_TEMPLATES_MAX: Final = 4_096
_pack_numbers: Final = struct.Struct(">qqq").pack


def encode_success(version: int, topic: TopicProduceData, result: PartitionProduceResponse) -> bytes:
    """Encode a response with one result, which has no error and no tagged field."""
    before, size, after = _template(version, topic.name, topic.topic_id.int, result.index)
    return before + _pack_numbers(result.base_offset, result.log_append_time_ms, result.log_start_offset)[:size] + after


@lru_cache(maxsize=_TEMPLATES_MAX)
def _template(version: int, name: str, topic_id: int, index: int) -> tuple[bytes, int, bytes]:
    """Return the bytes before the numbers, their size, and the bytes after them. Old versions lack the last number."""
    zeros = _encode(version, name, topic_id, index, number=0)
    ones = _encode(version, name, topic_id, index, number=-1)
    differing = [position for position, byte in enumerate(zeros) if byte != ones[position]]
    return zeros[: differing[0]], len(differing), zeros[differing[-1] + 1 :]


def _encode(version: int, name: str, topic_id: int, index: int, *, number: int) -> bytes:
    result = PartitionProduceResponse(
        index=index, base_offset=number, log_append_time_ms=number, log_start_offset=number
    )
    topic = TopicProduceResponse(name=name, topic_id=UUID(int=topic_id), partition_responses=(result,))
    return encode_bytes(ProduceResponse(responses=(topic,)), version)
