"""Checks the clear-text passwords of SASL PLAIN and HTTP against the salted credentials."""

import asyncio
import hmac
import os
from collections.abc import Callable
from typing import Final

from exactlog.core.security.credentials import Credential
from exactlog.core.security.security_state_format import SecurityState

_HASHING_MAX: Final = 1  # so a flood of wrong passwords takes at most one core


class Passwords:
    """Hashes passwords in a thread, and remembers each user's last correct one as a keyed digest."""

    def __init__(self, read_state: Callable[[], SecurityState]) -> None:
        self._read_state = read_state
        self._key = os.urandom(32)
        self._verified: dict[str, tuple[Credential, bytes]] = {}
        self._hashing = asyncio.Semaphore(_HASHING_MAX)

    def is_known(self, user: str, password: str) -> bool:
        """Return whether `check` accepted this password and the user's credential has not changed since."""
        credential, digest = self._verified.get(user, (None, b""))
        return hmac.compare_digest(digest, self._digest(password)) and credential == self._read_state().credential(user)

    async def check(self, user: str, password: str) -> bool:
        """Return whether the password matches the user's strongest credential. An unknown user takes as long."""
        if self.is_known(user, password):
            return True
        async with self._hashing:
            if not self.is_known(user, password):  # a concurrent request may have verified it
                credential = self._read_state().credential_or_decoy(user)
                if await asyncio.to_thread(credential.matches, password):
                    self._verified[user] = credential, self._digest(password)
        return self.is_known(user, password)

    def _digest(self, password: str) -> bytes:
        return hmac.digest(self._key, password.encode(), "sha256")
