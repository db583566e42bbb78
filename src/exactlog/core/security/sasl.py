"""The messages of SASL PLAIN (RFC 4616) and SCRAM (RFC 5802) in Kafka's dialect, for clients and brokers.

Kafka differs from the RFCs: it has no SASLprep and no channel binding, it reports failures outside the messages, and it
accepts the repeated client nonce that librdkafka sent before 2.6.1. No error quotes a message, because a misconfigured
client may put its password anywhere.
"""

import base64
import hashlib
import hmac
import re
from collections.abc import Callable
from typing import Final

from exactlog.core.model.errors import ExactlogError
from exactlog.core.security.credentials import (
    ITERATIONS_MIN,
    Credential,
    ScramMechanism,
    client_key,
    credential_of,
    salt_password,
)

PLAIN: Final = "PLAIN"
OAUTHBEARER: Final = "OAUTHBEARER"

_CLIENT_ITERATIONS_MAX: Final = 1_000_000  # bounds the work that a broker can demand of a client
_NAME: Final = r"(?:[^=,\0]|=2C|=3D)++"
_NONCE: Final = r"[\x21-\x2b\x2d-\x7e]++"
_BASE64: Final = r"[A-Za-z0-9+/=]++"
_EXTENSIONS: Final = r"(?:,(?!p=)[A-Za-z]++=[^,]*+)*+"
_CLIENT_FIRST: Final = re.compile(
    rf"(?P<header>[ny],(?:a=(?P<acting_as>{_NAME}))?,)(?P<bare>n=(?P<user>{_NAME}),r=(?P<nonce>{_NONCE}){_EXTENSIONS})"
)
_SERVER_FIRST: Final = re.compile(
    rf"r=(?P<nonce>{_NONCE}),s=(?P<salt>{_BASE64}),i=(?P<count>[0-9]{{1,9}}){_EXTENSIONS}"
)
_CLIENT_FINAL: Final = re.compile(
    rf"(?P<signed>c=(?P<header>{_BASE64}),r=(?P<nonce>{_NONCE}){_EXTENSIONS}),p=(?P<proof>{_BASE64})"
)
_SERVER_FINAL: Final = re.compile(rf"v=(?P<signature>{_BASE64}){_EXTENSIONS}")
_PLAIN: Final = re.compile(r"(?P<acting_as>[^\0]*+)\0(?P<user>[^\0]++)\0(?P<password>[^\0]++)")


class SaslError(ExactlogError):
    """A SASL exchange failed. The message is safe to log and to send to the peer."""

    code = "not-allowed"


def wrong_credentials() -> SaslError:
    """Return the one error for a wrong password and for an unknown user."""
    return SaslError("invalid user name or password")


def plain_message(user: str, password: str) -> bytes:
    """Build the only message of PLAIN."""
    return f"\0{user}\0{password}".encode()


def parse_plain_message(message: bytes) -> tuple[str, str]:
    """Return the user and the password, or raise `SaslError`."""
    match = _parse(_PLAIN, message, "PLAIN message")
    _check_identity(match)
    return match["user"], match["password"]


class ScramClient:
    """The client's side of one exchange: `first`, `final`, then `verify`. Each step may raise `SaslError`.

    Args:
        nonce: fresh random printable ASCII without commas.
    """

    def __init__(self, mechanism: ScramMechanism, user: str, password: str, *, nonce: str) -> None:
        self._mechanism = mechanism
        self._password = password
        self._nonce = nonce
        self._bare = f"n={user.replace('=', '=3D').replace(',', '=2C')},r={nonce}"
        self._expected_signature = b""

    def first(self) -> bytes:
        return f"n,,{self._bare}".encode()

    def final(self, server_first: bytes) -> bytes:
        """Prove the password. This hashes it, so an event loop must call it in a thread."""
        mechanism, match = self._mechanism, _parse(_SERVER_FIRST, server_first, "first SCRAM message of the broker")
        if not match["nonce"].startswith(self._nonce) or match["nonce"] == self._nonce:
            raise SaslError("the broker's SCRAM nonce does not extend the client's")
        salt, iterations = _from_base64(match["salt"]), int(match["count"])
        if not ITERATIONS_MIN <= iterations <= _CLIENT_ITERATIONS_MAX:
            raise SaslError(f"{iterations} SCRAM iterations are outside {ITERATIONS_MIN} to {_CLIENT_ITERATIONS_MAX}")
        salted = salt_password(mechanism, self._password, salt, iterations)
        credential = credential_of(mechanism, salted, salt, iterations)
        signed = f"c=biws,r={match['nonce']}"  # biws is the header `n,,` in base64
        client_signature, self._expected_signature = _signatures(credential, f"{self._bare},{match[0]},{signed}")
        return f"{signed},p={_to_base64(_xor(client_key(mechanism, salted), client_signature))}".encode()

    def verify(self, server_final: bytes) -> None:
        """Check that the broker has the user's credential."""
        signature = _from_base64(_parse(_SERVER_FINAL, server_final, "last SCRAM message of the broker")["signature"])
        if not signature or not hmac.compare_digest(signature, self._expected_signature):
            raise SaslError("the broker could not prove that it knows the user's credential")


class ScramServer:
    """The broker's side of one exchange. Send `challenge`, then call `finish`. Both steps may raise `SaslError`.

    Args:
        find: returns a user's credential. For an unknown user it must return a decoy.
        nonce: fresh random printable ASCII without commas.

    Attributes:
        user: who the client claims to be. The claim is proven only when `finish` returns.
    """

    def __init__(self, client_first: bytes, find: Callable[[str], Credential], *, nonce: str) -> None:
        self._first = _parse(_CLIENT_FIRST, client_first, "first SCRAM message")
        _check_identity(self._first)
        self.user = self._first["user"].replace("=2C", ",").replace("=3D", "=")
        self.credential = find(self.user)
        self._nonce = self._first["nonce"] + nonce
        self.challenge = f"r={self._nonce},s={_to_base64(self.credential.salt)},i={self.credential.iterations}".encode()

    def finish(self, client_final: bytes) -> bytes:
        """Check the client's proof, and return the broker's."""
        first, final, credential = (
            self._first,
            _parse(_CLIENT_FINAL, client_final, "last SCRAM message"),
            self.credential,
        )
        if final["nonce"] not in {self._nonce, first["nonce"] + self._nonce}:
            raise SaslError("the SCRAM nonce is wrong")
        if _from_base64(final["header"]) != first["header"].encode():
            raise SaslError("the SCRAM header differs between the two messages")
        transcript = f"{first['bare']},{self.challenge.decode()},{final['signed']}"
        client_signature, server_signature = _signatures(credential, transcript)
        proof = _from_base64(final["proof"])
        if len(proof) != len(client_signature):
            raise wrong_credentials()
        stored_key = hashlib.new(credential.mechanism.hash_name, _xor(proof, client_signature)).digest()
        if not hmac.compare_digest(stored_key, credential.stored_key):
            raise wrong_credentials()
        return f"v={_to_base64(server_signature)}".encode()


def _parse(pattern: re.Pattern[str], message: bytes, name: str) -> re.Match[str]:
    try:
        match = pattern.fullmatch(message.decode())
    except UnicodeDecodeError:
        match = None
    if match is None:
        raise SaslError(f"the {name} is malformed")
    return match


def _check_identity(match: re.Match[str]) -> None:
    if match["acting_as"] and match["acting_as"] != match["user"]:
        raise SaslError("the authorization id differs from the user name")


def _signatures(credential: Credential, transcript: str) -> tuple[bytes, bytes]:
    """Return SCRAM's ClientSignature and ServerSignature."""
    content, name = transcript.encode(), credential.mechanism.hash_name
    return hmac.digest(credential.stored_key, content, name), hmac.digest(credential.server_key, content, name)


def _xor(left: bytes, right: bytes) -> bytes:
    return bytes(one ^ other for one, other in zip(left, right, strict=True))


def _to_base64(content: bytes) -> str:
    return base64.b64encode(content).decode()


def _from_base64(text: str) -> bytes:
    try:
        return base64.b64decode(text, validate=True)
    except ValueError:
        raise SaslError("a SCRAM message has invalid base64") from None
