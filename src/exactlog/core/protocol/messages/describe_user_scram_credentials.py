"""DescribeUserScramCredentials (key 50, KIP-554)."""

from exactlog.core.codec.message_schema import Message, Structure
from exactlog.core.codec.wire_types import Int8, Int16, Int32, String


class UserName(Structure):
    name: String = ""


class DescribeUserScramCredentialsRequest(Message):
    """Null or empty `users` selects all users."""

    api_key = 50
    versions = "0"
    flexible = "0+"

    users: tuple[UserName, ...] | None = ()


class CredentialInfo(Structure):
    mechanism: Int8 = 0
    iterations: Int32 = 0


class DescribeUserScramCredentialsResult(Structure):
    user: String = ""
    error_code: Int16 = 0
    error_message: String | None = ""
    credential_infos: tuple[CredentialInfo, ...] = ()


class DescribeUserScramCredentialsResponse(Message):
    api_key = 50
    versions = "0"
    flexible = "0+"

    throttle_time_ms: Int32 = 0
    error_code: Int16 = 0
    error_message: String | None = ""
    results: tuple[DescribeUserScramCredentialsResult, ...] = ()
