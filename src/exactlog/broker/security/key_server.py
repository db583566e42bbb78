"""Requests the signing keys from an identity provider."""

import ssl
from http import HTTPStatus
from pathlib import Path
from typing import Final

from exactlog.client.identity_provider import read_url, token_in, trusting
from exactlog.core.config.broker_configs import BrokerConfig
from exactlog.core.model.errors import ConfigError

_TOKEN_FILE_KEY: Final = "sasl.oauthbearer.jwks.endpoint.token.file"  # noqa: S105  a name
_CA_KEY: Final = "sasl.oauthbearer.jwks.endpoint.ca.location"
_MEDIA_TYPES: Final = "application/jwk-set+json, application/json"  # Kubernetes serves only the first


class KeyServer:
    """Reads the token and the authority for each request, because Kubernetes replaces both files while a pod runs.

    Raises:
        ConfigError: one of those files is unusable.
    """

    def __init__(self, config: BrokerConfig) -> None:
        self.url = config.sasl_oauthbearer_jwks_endpoint_url
        self._token_file = config.sasl_oauthbearer_jwks_endpoint_token_file
        self._ca_file = config.sasl_oauthbearer_jwks_endpoint_ca_location
        self._proxy = config.sasl_oauthbearer_jwks_endpoint_proxy
        try:
            self._login()
            self._tls()
        except OSError as error:
            raise ConfigError(str(error), hint="Correct the file or the setting.") from error

    def read(self) -> bytes:
        """Return the key set. This blocks, and raises `OSError`."""
        headers = {"Accept": _MEDIA_TYPES, **self._login()}
        try:
            status, content = read_url(self.url, headers=headers, tls=self._tls(), proxy=self._proxy)
        except ssl.SSLCertVerificationError as error:
            raise OSError(f"its certificate is not trusted ({error.verify_message}); check {_CA_KEY}") from error
        if status in (HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN):
            raise OSError(f"the response has status {status}; check {_TOKEN_FILE_KEY}")
        if status != HTTPStatus.OK:
            raise OSError(f"the response has status {status}")
        return content

    def _login(self) -> dict[str, str]:
        if not self._token_file:
            return {}
        try:
            token = token_in(Path(self._token_file).read_bytes())
        except OSError as error:
            raise OSError(f"cannot read {_TOKEN_FILE_KEY} {self._token_file}: {error.strerror}") from error
        if token is None:
            raise OSError(f"{_TOKEN_FILE_KEY} {self._token_file} must hold a token and nothing else")
        return {"Authorization": f"Bearer {token}"}

    def _tls(self) -> ssl.SSLContext | None:
        try:
            return trusting(self._ca_file) if self._ca_file else None
        except OSError as error:
            raise OSError(f"cannot load {_CA_KEY} {self._ca_file} as PEM: {error}") from error
