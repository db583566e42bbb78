"""The messages between a follower and its leader. See docs/formats/link_format.md."""

import struct
from typing import Final, TypeAlias

import crc32c
import msgspec
from msgspec import Struct

from exactlog.core.cluster.member import Tail
from exactlog.core.cluster.replication_log_format import Entry
from exactlog.core.model.errors import DecodeError

FRAME: Final = struct.Struct(">II")
"""Precedes each message: its size and its CRC-32C."""


class Hello(Struct, frozen=True, tag="hello"):
    """A follower's first message. It opens a link for entries if it has a `tail`, and otherwise one for heartbeats."""

    history: str
    epoch: int
    directory_id: str
    tail: Tail | None


class Heartbeat(Struct, frozen=True, tag="heartbeat"):
    """Sent by the leader and returned by the follower, which thereby promises not to take over for one timeout."""

    free_bytes: int | None = None
    """The free space on the follower's disk, if it is known."""


class Entries(Struct, frozen=True, tag="entries"):
    """The follower's next entries, possibly none, and the leader's last committed entry."""

    entries: list[Entry]
    committed: int


class Synced(Struct, frozen=True, tag="synced"):
    """The follower's response to `Entries` and `CopyEnd`: its last durable entry."""

    sequence: int


class Drop(Struct, frozen=True, tag="drop"):
    """The follower must drop its last entry and connect again."""


class CopyBegin(Struct, frozen=True, tag="copy-begin"):
    """The follower must empty its directory, because a copy follows."""


class CopyPart(Struct, frozen=True, tag="copy-part"):
    """A part of a copy, encoded like the payload of an entry."""

    payload: bytes


class CopyEnd(Struct, frozen=True, tag="copy-end"):
    """The copy is complete, and includes the entry with this sequence number and epoch."""

    sequence: int
    epoch: int


class Forward(Struct, frozen=True, tag="forward"):
    """Opens a link for one request of the client that it describes. A serving leader returns it, to accept the link."""

    history: str
    host: str
    principal: str
    listener: str
    account: str | None = None
    """The account id that the follower knows for the client's user. None from a release without account ids."""


class KafkaFrame(Struct, frozen=True, tag="kafka-frame"):
    """A forwarded Kafka request or its response, without the size prefix."""

    content: bytes


LinkMessage: TypeAlias = (
    Hello | Heartbeat | Entries | Synced | Drop | CopyBegin | CopyPart | CopyEnd | Forward | KafkaFrame
)

_MESSAGES: Final[msgspec.msgpack.Decoder[LinkMessage]] = msgspec.msgpack.Decoder(LinkMessage)


def encode_message(message: LinkMessage) -> bytes:
    """Return a message with its frame."""
    body = msgspec.msgpack.encode(message)
    return FRAME.pack(len(body), crc32c.crc32c(body)) + body


def decode_message(body: bytes, crc: int) -> LinkMessage:
    """Decode the body of a frame.

    Raises:
        DecodeError: it is corrupt or malformed.
    """
    if crc32c.crc32c(body) != crc:
        raise DecodeError("a message from another member does not match its CRC")
    try:
        return _MESSAGES.decode(body)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise DecodeError(f"a message from another member is malformed: {error}") from error
