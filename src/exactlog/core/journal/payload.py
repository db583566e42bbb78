"""What an event carries: nothing, bytes, text or JSON."""

import json
from typing import TypeAlias

import msgspec
from msgspec import Struct

from exactlog.core.journal.errors import JournalInputError


class BinaryPayload(Struct, frozen=True):
    """Bytes."""

    content: bytes


class TextPayload(Struct, frozen=True):
    """Text."""

    content: str


class JsonPayload(Struct, frozen=True):
    """A JSON value, as the text that was written: numbers keep their digits, objects the order of their keys."""

    content: str

    @classmethod
    def of(cls, value: object) -> "JsonPayload":
        """The value as compact JSON.

        Raises:
            JournalInputError: the value has no JSON form.
        """
        try:
            text = msgspec.json.encode(value).decode()
            if "null" in text:  # msgspec writes NaN and infinity as null
                json.dumps(msgspec.to_builtins(value, str_keys=True, enc_hook=_skip_raw), allow_nan=False)
            return cls(text)
        except (TypeError, ValueError, OverflowError, RecursionError) as error:
            raise JournalInputError(f"this event has no JSON form: {error}", hint="pass text or bytes") from error

    def value(self) -> object:
        """What the text says."""
        return msgspec.json.decode(self.content)


def _skip_raw(_: object) -> None:
    """Ignore `msgspec.Raw`, the only type that `json.encode` accepts and `to_builtins` does not."""


Payload: TypeAlias = BinaryPayload | TextPayload | JsonPayload
