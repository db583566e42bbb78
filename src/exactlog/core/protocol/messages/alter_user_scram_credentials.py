"""AlterUserScramCredentials (key 51, KIP-554)."""

from exactlog.core.codec.message_schema import Message, Structure
from exactlog.core.codec.wire_types import Bytes, Int8, Int16, Int32, String


class ScramCredentialDeletion(Structure):
    name: String = ""
    mechanism: Int8 = 0


class ScramCredentialUpsertion(Structure):
    name: String = ""
    mechanism: Int8 = 0
    iterations: Int32 = 0
    salt: Bytes = b""
    salted_password: Bytes = b""

    def __repr__(self) -> str:
        return f"ScramCredentialUpsertion(name={self.name!r}, mechanism={self.mechanism}, ...)"


class AlterUserScramCredentialsRequest(Message):
    api_key = 51
    versions = "0"
    flexible = "0+"

    deletions: tuple[ScramCredentialDeletion, ...] = ()
    upsertions: tuple[ScramCredentialUpsertion, ...] = ()


class AlterUserScramCredentialsResult(Structure):
    user: String = ""
    error_code: Int16 = 0
    error_message: String | None = ""


class AlterUserScramCredentialsResponse(Message):
    api_key = 51
    versions = "0"
    flexible = "0+"

    throttle_time_ms: Int32 = 0
    results: tuple[AlterUserScramCredentialsResult, ...] = ()
