"""Verifies the signed tokens (JWT) of SASL OAUTHBEARER and HTTP. It needs the `oauth` extra."""

from contextlib import suppress
from typing import Final

import msgspec
from joserfc import jws
from joserfc.errors import JoseError

from exactlog.broker.security.key_server import KeyServer
from exactlog.broker.security.signing_keys import SigningKey, SigningKeys
from exactlog.core.config.broker_configs import BrokerConfig
from exactlog.core.model.clock import Clock
from exactlog.core.security.bearer_tokens import TOKEN_BYTES_MAX, Bearer, ClaimRules, InvalidTokenError
from exactlog.storage.guarded_clock import possible_times_ms
from exactlog.type_preparation import prepared

_MALFORMED: Final = (JoseError, msgspec.DecodeError, ValueError, TypeError, AttributeError, RecursionError)
"""joserfc raises built-in errors for a header whose JSON has unexpected types."""


class _Registry(jws.JWSRegistry):
    max_header_length = TOKEN_BYTES_MAX  # a header may hold a certificate chain


class Tokens:
    """Trusts only the configured keys, and never a key or URL in a token's header."""

    def __init__(self, config: BrokerConfig, clock: Clock) -> None:
        self.keys = SigningKeys(KeyServer(config))
        self._clock = clock
        self._rules = ClaimRules(
            issuer=config.sasl_oauthbearer_expected_issuer,
            audiences=config.sasl_oauthbearer_expected_audience,
            subject_claim=config.sasl_oauthbearer_sub_claim_name,
            skew_ms=config.sasl_oauthbearer_clock_skew_seconds * 1000,
        )

    async def check(self, token: bytes) -> Bearer:
        """Return the user of a valid token.

        Raises:
            InvalidTokenError: the message says why.
            UnavailableError: the token's key is unknown, and the keys cannot be read.
        """
        if len(token) > TOKEN_BYTES_MAX:
            raise InvalidTokenError(f"the token has more than {TOKEN_BYTES_MAX} bytes")
        try:
            signed = jws.extract_compact(token, registry=_Registry())
            key_id = signed.headers().get("kid")
            claims = msgspec.json.decode(signed.payload, type=prepared(dict[str, object]))
        except _MALFORMED:
            raise InvalidTokenError("the token is not a signed JWT") from None
        keys = await self.keys.find(key_id)
        if not keys:
            raise InvalidTokenError("the token's key is not at sasl.oauthbearer.jwks.endpoint.url")
        if not any(_is_signed_by(signed, key) for key in keys):
            raise InvalidTokenError("the token's signature is invalid")
        now_ms, *other_times_ms = possible_times_ms(self._clock)
        for time_ms in other_times_ms:
            with suppress(InvalidTokenError):  # The last check reports the reason.
                return self._rules.check(claims, now_ms=time_ms)
        return self._rules.check(claims, now_ms=now_ms)


def _is_signed_by(signed: jws.CompactSignature, key: SigningKey) -> bool:
    registry = _Registry(algorithms=key.algorithms, strict_check_header=False)
    try:
        return jws.validate_compact(signed, key.key, registry=registry)
    except _MALFORMED:
        return False
