"""SaslAuthenticate (key 36). Version 1 adds the session lifetime (KIP-368)."""

from typing import Annotated

from exactlog.core.codec.message_schema import Message
from exactlog.core.codec.wire_types import Bytes, Field, Int16, Int64, String


class SaslAuthenticateRequest(Message):
    api_key = 36
    versions = "0-2"
    flexible = "2+"

    auth_bytes: Bytes = b""

    def __repr__(self) -> str:
        return "SaslAuthenticateRequest(auth_bytes=...)"


class SaslAuthenticateResponse(Message):
    api_key = 36
    versions = "0-2"
    flexible = "2+"

    error_code: Int16 = 0
    error_message: String | None = ""
    auth_bytes: Bytes = b""
    session_lifetime_ms: Annotated[Int64, Field("1+", ignorable=True)] = 0
