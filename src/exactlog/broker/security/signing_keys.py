"""Keeps the identity provider's public keys (JWKS, RFC 7517) current.

The last good set stays in use during an outage. Only a token with an unknown key waits for the provider.
"""

import asyncio
import json
import logging
import threading
from concurrent.futures import Future
from typing import Any, Final

import msgspec
from joserfc import jwk
from joserfc.errors import JoseError

from exactlog.broker.security.key_server import KeyServer
from exactlog.broker.timers import Timers
from exactlog.client.identity_provider import TIMEOUT_S
from exactlog.core.model.errors import ConfigError, UnavailableError
from exactlog.storage.rate_limited_log import RateLimitedLog
from exactlog.type_preparation import prepared

_logger = logging.getLogger(__name__)

_READ_INTERVAL_S_MIN: Final = 1.0  # so that tokens with invented key ids cannot flood the provider
_RETRY_MS: Final = 10_000
_ALGORITHMS: Final[dict[tuple[str, str | None], tuple[str, ...]]] = {
    ("RSA", None): ("RS256", "RS384", "RS512", "PS256", "PS384", "PS512"),
    ("EC", "P-256"): ("ES256",),
    ("EC", "P-384"): ("ES384",),
    ("EC", "P-521"): ("ES512",),
    ("OKP", "Ed25519"): ("Ed25519", "EdDSA"),
}
"""By key type and curve. None is symmetric, because anyone can read the keys."""


class SigningKey(msgspec.Struct, frozen=True):
    """A public key, and the only algorithms that a token may use with it."""

    key_id: object
    key: jwk.Key
    algorithms: tuple[str, ...]


class _KeySet(msgspec.Struct):
    keys: list[dict[str, Any]]


class SigningKeys:
    """The keys at one URL. Use them on the event loop.

    Raises:
        ConfigError: the URL names a file without usable keys. A server may be down at startup.
    """

    def __init__(self, server: KeyServer) -> None:
        self._server = server
        self._keys: list[SigningKey] = []
        self._has_failed = False
        self._reading: asyncio.Future[None] | None = None
        self._next_read_at = 0.0
        self._warnings = RateLimitedLog(_logger, logging.WARNING)
        if server.url.startswith("file:"):
            try:
                self._keys = _read_keys(server)
            except OSError as error:
                hint = "Set sasl.oauthbearer.jwks.endpoint.url to the identity provider's jwks_uri, or to a copy."
                raise ConfigError(f"cannot read the signing keys at {server.url}: {error}", hint=hint) from error

    def count(self) -> int:
        """Count the usable keys."""
        return len(self._keys)

    @property
    def are_missing(self) -> bool:
        """Whether every read so far has failed, so that no token can be verified."""
        return self._has_failed and not self._keys

    def refresh_regularly(self, timers: Timers, interval_ms: int) -> None:
        """Read the keys now, at each interval, and sooner after a failure, until the timers stop."""

        def refresh() -> None:
            self._refresh()
            timers.set(refresh, interval_ms, refresh)

        def retry() -> None:
            if self._has_failed:
                self._refresh()
            timers.set(retry, _RETRY_MS, retry)

        refresh()
        retry()

    async def find(self, key_id: object) -> list[SigningKey]:
        """Return the keys with this id, or all keys for None. An unknown id makes the broker read them again.

        Raises:
            UnavailableError: the id is unknown and the keys cannot be read, so the token may be valid.
        """
        if not self._known(key_id):
            self._refresh()
            assert self._reading is not None
            done, _ = await asyncio.wait([self._reading], timeout=_READ_INTERVAL_S_MIN + TIMEOUT_S)
            if not done or self._has_failed:
                raise UnavailableError("the token's key is unknown, and the signing keys cannot be read")
        return self._known(key_id)

    def _known(self, key_id: object) -> list[SigningKey]:
        return [each for each in self._keys if key_id in (None, each.key_id)]

    def _refresh(self) -> None:
        """Schedule a read unless one is pending."""
        if self._reading is None:
            loop = asyncio.get_running_loop()
            self._reading = loop.create_future()
            loop.call_later(max(0, self._next_read_at - loop.time()), self._start_read)

    def _start_read(self) -> None:
        """Use a thread of its own, so that a hanging server delays neither other work nor the shutdown."""
        result: Future[list[SigningKey]] = Future()

        def read() -> None:
            try:
                result.set_result(_read_keys(self._server))
            except Exception as error:  # noqa: BLE001  `_finish_read` logs it
                result.set_exception(error)

        asyncio.wrap_future(result).add_done_callback(self._finish_read)
        threading.Thread(target=read, name="exactlog-signing-keys", daemon=True).start()

    def _finish_read(self, result: asyncio.Future[list[SigningKey]]) -> None:
        error = result.exception()
        self._has_failed = error is not None
        if error is None:
            self._keys = result.result()
        else:
            url = self._server.url
            message = f"cannot read the signing keys at {url}: {error}; {len(self._keys)} known keys stay in use"
            self._warnings.log(url, message)
        self._next_read_at = result.get_loop().time() + _READ_INTERVAL_S_MIN
        assert self._reading is not None
        self._reading.set_result(None)
        self._reading = None


def _read_keys(server: KeyServer) -> list[SigningKey]:
    content = server.read()
    try:
        document = json.loads(content)  # json also reads UTF-16 and byte order marks
        entries = msgspec.convert(document, prepared(_KeySet)).keys
    except (ValueError, msgspec.ValidationError) as error:
        raise OSError(f"it is not a JSON Web Key Set: {error}") from error
    keys = [key for entry in entries if (key := _signing_key(entry)) is not None]
    if not keys:
        raise OSError("it has no RSA, EC or Ed25519 key for signatures")
    return keys


def _signing_key(entry: dict[str, Any]) -> SigningKey | None:
    """Return None for a key that is malformed or has another purpose, which RFC 7517 says to skip."""
    try:
        algorithms = tuple(
            name for name in _ALGORITHMS[entry["kty"], entry.get("crv")] if entry.get("alg") in {None, name}
        )
        key = jwk.import_key({name: entry[name] for name in ("kty", "crv", "n", "e", "x", "y") if name in entry})
    except JoseError, KeyError, TypeError, ValueError:
        return None
    if not algorithms or entry.get("use", "sig") != "sig":
        return None
    return SigningKey(entry.get("kid"), key, algorithms)
