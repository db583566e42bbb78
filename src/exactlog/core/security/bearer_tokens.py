"""The messages of SASL OAUTHBEARER (RFC 7628), and the rules for a token's claims (RFC 7519).

No error quotes any part of a token.
"""

import re
from collections.abc import Iterable, Mapping
from typing import Final

from msgspec import Struct

from exactlog.core.security.sasl import SaslError

TOKEN_BYTES_MAX: Final = 60_000
"""With the other headers, such a token still fits into an HTTP request."""
SUBJECT_LENGTH_MAX: Final = 1_000
TOKEN_SYNTAX: Final = r"[A-Za-z0-9._~+/-]++=*+"  # noqa: S105  a pattern
INVALID_TOKEN: Final = b'{"status":"invalid_token"}'
"""The broker's challenge for a bad token. It reports the failure after the client has acknowledged this."""

_TIME_S_MAX: Final = 2**40
_MESSAGE: Final = re.compile(r"n,(?:a=(?P<acting_as>[^,]++))?,\x01(?P<pairs>(?:[A-Za-z]++=[^\x01]*+\x01)++)\x01")
_AUTH: Final = re.compile(rf"(?:^|\x01)auth=(?i:bearer) ++({TOKEN_SYNTAX})\x01")


class InvalidTokenError(SaslError):
    """A token is malformed, forged, expired, or meant for another service."""


class Bearer(Struct, frozen=True):
    """The user of a valid token, and when the token expires."""

    user: str
    expires_ms: int


class ClaimRules(Struct, frozen=True, kw_only=True):
    """What a broker requires of claims. An empty `issuer` or `audiences` accepts any."""

    issuer: str
    audiences: tuple[str, ...]
    subject_claim: str
    skew_ms: int

    def check(self, claims: Mapping[str, object], *, now_ms: int) -> Bearer:
        """Validate the claims of a token whose signature is verified. Raises `InvalidTokenError`."""
        if self.issuer and claims.get("iss") != self.issuer:
            raise InvalidTokenError("the token's iss differs from sasl.oauthbearer.expected.issuer")
        audience = claims.get("aud")
        audiences = audience if isinstance(audience, list) else [audience]
        if self.audiences and not any(each in self.audiences for each in audiences):
            raise InvalidTokenError("the token's aud is not in sasl.oauthbearer.expected.audience")
        _time_ms(claims, "iat")  # Kafka requires it too
        expires_ms = _time_ms(claims, "exp")
        if expires_ms <= now_ms - self.skew_ms:
            raise InvalidTokenError("the token has expired")
        if "nbf" in claims and _time_ms(claims, "nbf") > now_ms + self.skew_ms:
            raise InvalidTokenError("the token is not valid yet")
        user = claims.get(self.subject_claim)
        if not isinstance(user, str) or not user.strip() or len(user) > SUBJECT_LENGTH_MAX:
            raise InvalidTokenError(f"the token has no {self.subject_claim} of 1 to {SUBJECT_LENGTH_MAX} characters")
        return Bearer(user, expires_ms)


def bearer_message(token: str, extensions: Iterable[str] = ()) -> bytes:
    """Build the client's message. Each extension is `key=value`."""
    return "\x01".join(["n,,", f"auth=Bearer {token}", *extensions, "\x01"]).encode()


def parse_bearer_message(message: bytes) -> tuple[bytes, str]:
    """Return the token, and the authorization id, which may be empty. Extensions are ignored. Raises `SaslError`."""
    match = _MESSAGE.fullmatch(message.decode(errors="replace"))
    auth = None if match is None else _AUTH.search(match["pairs"])
    if match is None or auth is None:
        raise SaslError("the OAUTHBEARER message is malformed")
    acting_as = match["acting_as"] or ""
    return auth[1].encode(), acting_as.replace("=2C", ",").replace("=3D", "=")


def _time_ms(claims: Mapping[str, object], name: str) -> int:
    seconds = claims.get(name)
    if not isinstance(seconds, int | float) or not 0 <= seconds < _TIME_S_MAX:
        raise InvalidTokenError(f"the token has no {name} in seconds since 1970")
    return int(seconds * 1000)
