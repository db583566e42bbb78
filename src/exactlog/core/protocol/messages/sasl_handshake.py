"""SaslHandshake (key 17). After version 0 the SASL messages are bare frames; after version 1, SaslAuthenticate."""

from exactlog.core.codec.message_schema import Message
from exactlog.core.codec.wire_types import Int16, String


class SaslHandshakeRequest(Message):
    api_key = 17
    versions = "0-1"
    flexible = "none"

    mechanism: String = ""


class SaslHandshakeResponse(Message):
    api_key = 17
    versions = "0-1"
    flexible = "none"

    error_code: Int16 = 0
    mechanisms: tuple[String, ...] = ()
