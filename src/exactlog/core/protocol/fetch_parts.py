"""Encodes a Fetch response from separately encoded partitions, so that unchanged ones can be reused.

The response has no error, session or tagged field of its own. The general encoder still encodes each partition.
"""

from typing import Final
from uuid import UUID

from exactlog.core.codec.encoder_source import encode_compact_size
from exactlog.core.codec.message_codec import encoder
from exactlog.core.codec.wire_types import Buffer
from exactlog.core.protocol.messages.fetch import FetchableTopicResponse, FetchResponse, PartitionData

_FLEXIBLE_SINCE: Final = 12


class FetchParts:
    """The parts of one version's response, in order: `start`, for each topic `topic`, partitions and `end`, and `end`.

    Attributes:
        end: the empty tagged fields of a topic or response, if the version has them.
    """

    def __init__(self, version: int) -> None:
        self._encode = encoder(FetchResponse, version)
        self._is_flexible = version >= _FLEXIBLE_SINCE
        self.end = b"\0" if self._is_flexible else b""
        self._start = b"".join(self._encode(FetchResponse())).removesuffix(self._count(0) + self.end)
        one_topic = b"".join(self._encode(FetchResponse(responses=(FetchableTopicResponse(),))))
        self._partition_position = len(one_topic) - 2 * len(self.end)

    def start(self, topic_count: int) -> bytes:
        return self._start + self._count(topic_count)

    def topic(self, topic: str | UUID, partition_count: int) -> bytes:
        if isinstance(topic, UUID):
            return topic.bytes + self._count(partition_count)
        name = topic.encode()
        size = encode_compact_size(len(name)) if self._is_flexible else len(name).to_bytes(2)
        return size + name + self._count(partition_count)

    def partition(self, data: PartitionData) -> list[Buffer]:
        """Return one part, or several if the records are too large to be copied."""
        parts = self._encode(FetchResponse(responses=(FetchableTopicResponse(partitions=(data,)),)))
        parts[0] = parts[0][self._partition_position :]
        if self.end:
            parts[-1] = parts[-1][: -2 * len(self.end)]
        return parts

    def _count(self, count: int) -> bytes:
        return encode_compact_size(count) if self._is_flexible else count.to_bytes(4)
