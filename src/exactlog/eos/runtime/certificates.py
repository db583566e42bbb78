"""Notices that a processor's clients need a renewed certificate.

librdkafka reads its TLS files once, when a client is created. An open connection outlives the certificate, so nothing
happens until a connection has to be made again. That attempt then fails forever, and only a new client can succeed.

A new consumer rebalances its group. So the clients are replaced only if the files have changed *and* a connection
fails. A failure from before the renewal does not count, because the clients may have recovered from it.
"""

import re
from base64 import b64decode
from collections.abc import Mapping
from datetime import UTC, datetime
from math import inf
from pathlib import Path
from time import monotonic, time
from typing import Any, Final

from exactlog.core.security.certificates import expiry_s
from exactlog.eos.runtime.interruptions import RestartNeededError
from exactlog.eos.runtime.status import WaitReasons

# ruff: noqa: ANN401  librdkafka's errors

RENEWED: Final = "a connection has failed, and its TLS files have changed"

_CERTIFICATE: Final = "ssl.certificate.location"
_FILES: Final = (_CERTIFICATE, "ssl.key.location", "ssl.keystore.location", "ssl.ca.location", "ssl.crl.location")
_CONNECTION_ERRORS: Final = frozenset({"_SSL", "_TRANSPORT", "_AUTHENTICATION"})
_FAILING_S: Final = 35.0
"""librdkafka reports no recovery, and repeats a lasting error only every 30 s."""


class TlsFiles:
    """The TLS files that some settings name, as they were when this object was created."""

    def __init__(self, settings: Mapping[str, Any]) -> None:
        self._paths = [Path(str(settings[key])) for key in _FILES if settings.get(key)]
        self._versions = [_version(path) for path in self._paths]

    def have_changed(self) -> bool:
        """A missing file is not a change, because no client could load it."""
        return any(_version(path) not in {old, None} for path, old in zip(self._paths, self._versions, strict=True))


class CertificateWatch:
    """Compares the failures of a run's clients with its TLS files. Only the run's own thread uses it."""

    def __init__(self, settings: Mapping[str, Any], waits: WaitReasons) -> None:
        self.expiry: str | None = None
        """Describes the expired certificate, while connections fail with it."""
        self._settings = settings
        self._waits = waits
        self._files = TlsFiles({})
        self._failed_at = -inf

    def note_new_clients(self) -> None:
        """Call this before the clients read the files, so that a renewal in between is not missed."""
        self._files = TlsFiles(self._settings)
        self._failed_at = -inf

    def note_failure(self) -> None:
        self._failed_at = monotonic()

    def watching(self, settings: Mapping[str, Any]) -> dict[str, Any]:
        """Return a client's settings, with an error callback that also reports to this watch."""
        callback = settings.get("error_cb")

        def on_error(error: Any) -> None:
            if error.name() in _CONNECTION_ERRORS:
                self.note_failure()
            if callback is not None:
                callback(error)

        return {**settings, "error_cb": on_error}

    def is_renewal_needed(self) -> bool:
        """Return whether to replace the clients, and report an expired certificate. Call it after each poll."""
        is_failing = monotonic() < self._failed_at + _FAILING_S
        if is_failing and self._files.have_changed():
            return True
        self.expiry = _describe_expiry(self._settings.get(_CERTIFICATE)) if is_failing else None
        if self.expiry is not None:
            self._waits.begin_first("certificate", f"a renewed certificate: {self.expiry}")
        else:
            self._waits.end("certificate")
            self._failed_at = -inf
        return False

    def check(self) -> None:
        """Raise `RestartNeededError` if the clients must be replaced."""
        if self.is_renewal_needed():
            raise RestartNeededError(RENEWED)


def describe_failure(message: str) -> str:
    """Return librdkafka's message, with the cause that it omits if it cannot verify the broker's certificate."""
    if "certificate verify failed" in message:
        return f"{message}. The broker's certificate may also have expired"
    return message


def _version(path: Path) -> tuple[int, ...] | None:
    try:
        found = path.stat()  # it follows the links through which Kubernetes replaces a secret
    except OSError:
        return None
    return found.st_ino, found.st_mtime_ns, found.st_size


def _describe_expiry(path: object) -> str | None:
    """Return None unless the first certificate in a PEM file has expired. librdkafka reports an unusable file."""
    if not path:
        return None
    try:
        found = re.search(rb"-----BEGIN CERTIFICATE-----([^-]+)-----END", Path(str(path)).read_bytes())
        expires_at = inf if found is None else expiry_s(b64decode(found[1]))
    except OSError, ValueError, IndexError:
        return None
    if time() <= expires_at:
        return None
    return f"{path} expired at {datetime.fromtimestamp(expires_at, UTC):%Y-%m-%d %H:%M:%S} UTC"
