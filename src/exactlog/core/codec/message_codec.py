"""Encodes and decodes messages, with one function per message and version that is compiled on first use.

    encode(EndTxnRequest(transactional_id="payments"), version=3)       -> [b"..."]
    decode(EndTxnRequest, version=3, buffer=frame, offset=body_offset)  -> EndTxnRequest(...)

`encoder` and `decoder` return the compiled function for callers that use it repeatedly. The compiled decoder also
returns the end offset of the message. As in Kafka, trailing bytes are ignored.
"""

from collections.abc import Callable
from typing import Any

from exactlog.core.codec.decoder_source import write_decoder
from exactlog.core.codec.encoder_source import write_encoder
from exactlog.core.codec.message_schema import Message, versions_of
from exactlog.core.codec.wire_types import Buffer
from exactlog.core.model.errors import DecodeError, EncodeError

_decoders: dict[tuple[type[Message], int, bool, int | None], Callable[..., tuple[Any, int]]] = {}
_encoders: dict[tuple[type[Message], int], Callable[[Any], list[Buffer]]] = {}


def decode[M: Message](message: type[M], version: int, buffer: Buffer, offset: int = 0) -> M:
    """Decode the message that starts at `offset`.

    Record fields are slices of `buffer`. All other values are copies.

    Raises:
        DecodeError: the bytes are malformed, or the version does not exist.
    """
    return decoder(message, version)(buffer, offset)[0]


def encode(message: Message, version: int) -> list[Buffer]:
    """Encode a message as parts to send in order. The first part is `bytes` and may be empty.

    The caller owns the list. Large record sets are not copied.

    Raises:
        EncodeError: the version cannot represent the message, or does not exist.
    """
    return encoder(type(message), version)(message)


def encode_bytes(message: Message, version: int) -> bytes:
    """Encode a message as one byte string.

    Raises:
        EncodeError: the version cannot represent the message, or does not exist.
    """
    return b"".join(encode(message, version))


def decoder[M: Message](
    message: type[M], version: int, *, entries_max: int | None = None
) -> Callable[..., tuple[M, int]]:
    """Return the compiled decoder, which maps `(buffer, offset)` to the message and its end offset.

    The decoder raises `RequestLimitError` for a message with more than `entries_max` array entries and tagged fields.
    It then accepts another limit as its third argument.

    Raises:
        DecodeError: the version does not exist. The returned function raises it for malformed bytes.
    """
    try:
        return _decoders[message, version, False, entries_max]
    except KeyError:
        return _compile_decoder(message, version, entries_max, from_view=False)


def encoder[M: Message](message: type[M], version: int) -> Callable[[M], list[Buffer]]:
    """Return the compiled encoder, which maps a message to its parts.

    Raises:
        EncodeError: the version does not exist. The returned function raises it for a message that it cannot encode.
    """
    try:
        return _encoders[message, version]
    except KeyError:
        return _compile_encoder(message, version)


def _compile_decoder[M: Message](
    message: type[M], version: int, entries_max: int | None, *, from_view: bool
) -> Callable[..., tuple[M, int]]:
    if version not in versions_of(message):
        raise DecodeError(f"{message.__name__} has no version {version}; its versions are {message.versions}")
    source, namespace = write_decoder(message, version, from_view=from_view, entries_max=entries_max)

    def decode_view(view: memoryview, *arguments: int) -> tuple[M, int]:
        compiled = _decoders.get((message, version, True, entries_max))
        compiled = compiled or _compile_decoder(message, version, entries_max, from_view=True)
        return compiled(view, *arguments)

    namespace["_decode_view"] = decode_view
    compiled: Callable[[Buffer, int], tuple[M, int]] = _function(
        source, namespace, f"{message.__name__} v{version}", "decode"
    )
    _decoders[message, version, from_view, entries_max] = compiled
    return compiled


def _compile_encoder[M: Message](message: type[M], version: int) -> Callable[[M], list[Buffer]]:
    if version not in versions_of(message):
        raise EncodeError(f"{message.__name__} has no version {version}; its versions are {message.versions}")
    source, namespace = write_encoder(message, version)
    compiled: Callable[[M], list[Buffer]] = _function(source, namespace, f"{message.__name__} v{version}", "encode")
    _encoders[message, version] = compiled
    return compiled


def _function(source: str, namespace: dict[str, Any], subject: str, name: str) -> Callable[..., Any]:
    exec(compile(source, f"<{name} {subject}>", "exec"), namespace)  # noqa: S102  generated from our own declarations
    function: Callable[..., Any] = namespace[name]
    return function
