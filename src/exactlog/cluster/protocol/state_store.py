"""Stores the cluster state in etcd, or in memory for tests.

etcd is reached through the JSON gateway of its v3 API, so no client library is needed. There are no leases or watches.
"""

import base64
import http.client
import json
import re
import threading
from contextlib import closing
from typing import Any, Final, Protocol
from urllib.parse import urlsplit

from msgspec import Struct

from exactlog.cluster.errors import EtcdUnavailableError
from exactlog.cluster.protocol.tls import ClusterTls
from exactlog.core.cluster.cluster_state_format import ClusterState, decode_state, encode_state, state_key
from exactlog.core.model.errors import ConfigError

_NAME: Final = re.compile(r"[A-Za-z0-9._-]{1,100}")
_RESPONSE_BYTES_MAX: Final = 4 * 1024 * 1024
_DEFAULT_PORT: Final = 2379


class StoredState(Struct, frozen=True):
    """A record and the revision at which it was written."""

    cluster: ClusterState
    revision: int


class StateStore(Protocol):
    """A linearizable register for one record. Both methods block, and raise `EtcdUnavailableError`."""

    @property
    def name(self) -> str:
        """The name of the cluster."""

    def read(self) -> StoredState | None:
        """Return the record, or None if there is none."""

    def compare_and_set(self, revision: int, cluster: ClusterState) -> StoredState | None:
        """Write `record` if the stored one still has `revision`, which is 0 for no record. Otherwise return None.

        After an error the outcome is unknown, and the write can even be applied after a later read.
        """


class MemoryStateStore:
    """A `StateStore` for members that share a process."""

    name = "default"

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._stored: StoredState | None = None

    def read(self) -> StoredState | None:
        return self._stored

    def compare_and_set(self, revision: int, cluster: ClusterState) -> StoredState | None:
        with self._lock:
            if revision != (0 if self._stored is None else self._stored.revision):
                return None
            self._stored = StoredState(cluster, revision + 1)
            return self._stored


class EtcdEndpoint(Struct, frozen=True):
    host: str
    port: int
    is_tls: bool


class EtcdStateStore:
    """A `StateStore` in etcd 3.4 or later.

    Args:
        urls: the client URLs of etcd's members, separated by commas.
        timeout_s: how long to wait for each of them.
        tls: the certificates for https:// URLs.

    Raises:
        ConfigError: a URL or the name is invalid.
    """

    def __init__(self, urls: str, name: str, *, timeout_s: float, tls: ClusterTls | None = None) -> None:
        if not _NAME.fullmatch(name):
            raise ConfigError(
                f"{name!r} is not a valid cluster name", hint="Use 1 to 100 letters, digits, '.', '_' and '-'."
            )
        self.name = name
        self._endpoints = parse_etcd_urls(urls)
        if tls is None and any(endpoint.is_tls for endpoint in self._endpoints):
            raise ConfigError(
                "an https:// URL for etcd needs an authority, a client certificate and its key",
                hint="Set cluster.tls.ca, .cert and .key, or pass --tls-ca, --tls-cert and --tls-key.",
            )
        self._tls = tls
        self._key = _to_base64(state_key(name).encode())
        self._timeout_s = timeout_s

    def read(self) -> StoredState | None:
        failures = []
        for _ in self._endpoints:
            try:
                pairs = self._post("range", {"key": self._key}).get("kvs")
            except EtcdUnavailableError as error:
                failures.append(str(error))
                continue
            if not pairs:
                return None
            return StoredState(decode_state(base64.b64decode(pairs[0].get("value", ""))), int(pairs[0]["mod_revision"]))
        raise EtcdUnavailableError(
            "; ".join(failures), hint="Check that etcd is running and that this is its client URL."
        )

    def compare_and_set(self, revision: int, cluster: ClusterState) -> StoredState | None:
        # Only one endpoint is tried. A second attempt could fail its comparison because the first one succeeded.
        request = {
            "compare": [{"key": self._key, "target": "MOD", "result": "EQUAL", "mod_revision": str(revision)}],
            "success": [{"request_put": {"key": self._key, "value": _to_base64(encode_state(cluster))}}],
        }
        response = self._post("txn", request)
        # The gateway omits `succeeded` when it is false.
        return StoredState(cluster, int(response["header"]["revision"])) if response.get("succeeded") else None

    def _post(self, method: str, request: object) -> dict[str, Any]:
        """Send a request to the first endpoint. If that fails, the endpoint moves to the end of the list."""
        endpoint, headers = self._endpoints[0], {"Content-Type": "application/json"}
        try:
            with closing(self._connect(endpoint)) as connection:
                connection.request("POST", f"/v3/kv/{method}", json.dumps(request), headers)
                response = connection.getresponse()
                return _parse_response(response.status, response.read(_RESPONSE_BYTES_MAX))
        except (OSError, ValueError, http.client.HTTPException) as error:
            self._endpoints = [*self._endpoints[1:], self._endpoints[0]]
            raise EtcdUnavailableError(f"cannot use etcd at {endpoint.host}:{endpoint.port}: {error}") from error

    def _connect(self, endpoint: EtcdEndpoint) -> http.client.HTTPConnection:
        if self._tls is None or not endpoint.is_tls:
            return http.client.HTTPConnection(endpoint.host, endpoint.port, timeout=self._timeout_s)
        context = self._tls.context(is_server=False)
        return http.client.HTTPSConnection(endpoint.host, endpoint.port, timeout=self._timeout_s, context=context)


def _parse_response(status: int, body: bytes) -> dict[str, Any]:
    if status != http.client.OK:
        raise ValueError(f"HTTP status {status}: {body[:200].decode(errors='replace').strip()!r}")
    try:
        response = json.loads(body)
    except ValueError:
        response = None
    if not isinstance(response, dict) or "header" not in response:
        raise ValueError("the response is not from etcd's v3 API")
    return response


def parse_etcd_urls(urls: str) -> list[EtcdEndpoint]:
    """Parse URLs that are separated by commas.

    Raises:
        ConfigError: one is invalid.
    """
    if "@" in urls:  # checked first, so that no message repeats a password
        raise ConfigError(
            "etcd's password authentication is not supported", hint="Use an https:// URL and a client certificate."
        )
    return [_parse_url(url.strip()) for url in urls.split(",")]


def _parse_url(url: str) -> EtcdEndpoint:
    hint = "Use etcd's client URLs, such as http://127.0.0.1:2379, separated by commas."
    try:
        parts = urlsplit(url)
        port = parts.port or _DEFAULT_PORT
    except ValueError as error:
        raise ConfigError(f"{url!r} is not a valid etcd URL: {error}", hint=hint) from error
    if parts.scheme not in ("http", "https") or not parts.hostname or parts.path not in ("", "/"):
        raise ConfigError(f"{url!r} is not a valid etcd URL", hint=hint)
    return EtcdEndpoint(parts.hostname, port, is_tls=parts.scheme == "https")


def _to_base64(content: bytes) -> str:
    return base64.b64encode(content).decode("ascii")
