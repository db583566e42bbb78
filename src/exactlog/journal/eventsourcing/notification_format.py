"""The payload of an event in the journal `$notifications`, which holds an application's notification log.

It is a MessagePack array of four items:

    str     originator_id        the aggregate's id; a UUID is in its canonical form
    bool    is_uuid              whether the application uses the id as a UUID
    int     originator_version   the aggregate's version
    bin     state                the output of the application's mapper

The event's sequence number is the notification id, and its only tag is the event's topic (its class name).
"""

from typing import Final
from uuid import UUID

import msgspec
from msgspec import Struct

from exactlog.core.model.errors import DecodeError
from exactlog.type_preparation import prepared


class NotifiedEvent(Struct, frozen=True, array_like=True):
    """The decoded payload of a notification."""

    originator_id: str
    is_uuid: bool
    originator_version: int
    state: bytes

    @property
    def originator(self) -> UUID | str:
        """The aggregate's id, as the type that the application uses."""
        return UUID(self.originator_id) if self.is_uuid else self.originator_id


_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(prepared(NotifiedEvent)).decode


def encode_notification(originator_id: UUID | str, originator_version: int, state: bytes) -> bytes:
    """Encode the payload of a notification."""
    return _encode(NotifiedEvent(str(originator_id), isinstance(originator_id, UUID), originator_version, state))


def decode_notification(payload: object) -> NotifiedEvent:
    """Decode the payload of a notification. Raises `DecodeError`."""
    try:
        if not isinstance(payload, bytes):
            raise DecodeError(f"a notification must be bytes, not {type(payload).__name__}")
        found = _decode(payload)
        _ = found.originator
    except (msgspec.DecodeError, ValueError) as error:
        raise DecodeError(f"cannot decode a notification: {error}") from error
    return found
