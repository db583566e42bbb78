"""Certificates and users for a test broker, and the matching settings for its clients."""

import os
import shutil
import ssl
import tempfile
import weakref
from collections.abc import Mapping
from datetime import UTC, datetime
from pathlib import Path

from exactlog.core.config.listeners import SecurityProtocol
from exactlog.core.model.errors import ConfigError
from exactlog.core.security.credentials import SALT_BYTES, ScramMechanism, derive_credential
from exactlog.core.security.security_state_format import SecurityState
from exactlog.extras import install_hint


class Security:
    """How a test broker is secured: `Broker(security=Security({"admin": "secret", "alice": "secret too"}))`.

    It creates a certificate authority in a temporary directory, which needs the `testing` extra.

    Args:
        users: passwords by user name. The first user is a super user. The default is `admin` with a random password.
        protocol: SASL_SSL, SASL_PLAINTEXT, or SSL, which requires client certificates.
        acls: whether to enable ACLs. The other users can then do nothing until they get some.

    Attributes:
        ca_file: the PEM file of the authority, which signs the certificates of the broker and of its clients.
    """

    def __init__(
        self, users: Mapping[str, str] | None = None, *, protocol: str = "SASL_SSL", acls: bool = False
    ) -> None:
        if protocol not in {"SASL_SSL", "SASL_PLAINTEXT", "SSL"}:
            raise ConfigError(f"Security cannot use protocol {protocol!r}", hint="Use SASL_SSL, SASL_PLAINTEXT or SSL.")
        try:
            import trustme  # noqa: PLC0415  optional
        except ModuleNotFoundError as error:
            hint = install_hint("testing")
            raise ConfigError(f"Security needs the package {error.name}", hint=hint) from error
        self.users = dict(users or {"admin": os.urandom(16).hex()})
        self.protocol = SecurityProtocol(protocol)
        self._has_acls = acls
        self._authority = trustme.CA()
        self._directory = Path(tempfile.mkdtemp(prefix="exactlog-certificates-"))
        weakref.finalize(self, shutil.rmtree, self._directory, ignore_errors=True)
        self.ca_file = str(self._directory / "ca.pem")
        self._authority.cert_pem.write_to_path(self.ca_file)
        self._broker_file = self.certificate("broker")

    def certificate(self, name: str, *, expired: bool = False) -> str:
        """Issue a certificate for the user and for this machine. Return a PEM file with its key and itself."""
        from cryptography.hazmat.primitives import serialization  # noqa: PLC0415  it comes with trustme

        validity = [datetime(year, 1, 1, tzinfo=UTC) if expired else None for year in (2001, 2002)]
        issued = self._authority.issue_cert(
            *("localhost", "127.0.0.1", "::1"),
            common_name=name,
            organization_name="exactlog",
            organization_unit_name="test",
            not_before=validity[0],
            not_after=validity[1],
        )
        key = serialization.load_pem_private_key(issued.private_key_pem.bytes(), None).private_bytes(
            serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
        )  # the only format that Kafka's Java client reads
        path = self._directory / f"{os.urandom(8).hex()}.pem"
        path.write_bytes(key + issued.cert_chain_pems[0].bytes())
        return str(path)

    def principal(self, user: str) -> str:
        """Return the name by which ACLs refer to the user."""
        return f"User:{user}" if self.protocol.has_sasl else f"User:CN={user},OU=test,O=exactlog"

    def broker_config(self, port: int = 0) -> dict[str, str]:
        """Return the broker's configuration keys."""
        return {
            "listeners": f"{self.protocol}://:{port}",
            "ssl.certificate.location": self._broker_file,
            "ssl.ca.location": self.ca_file,
            "ssl.client.auth": "none" if self.protocol.has_sasl else "required",
            "acl.enabled": str(self._has_acls).lower(),
            "super.users": self.principal(next(iter(self.users))),
        }

    def client_config(self, user: str | None = None) -> dict[str, str]:
        """Return librdkafka's properties for connecting as the user. The default is the first user."""
        user = user or next(iter(self.users))
        config = {"security.protocol": self.protocol.value}
        if self.protocol.has_tls:
            config["ssl.ca.location"] = self.ca_file
        if self.protocol.has_sasl:
            return config | {
                "sasl.mechanism": "SCRAM-SHA-512",
                "sasl.username": user,
                "sasl.password": self.users[user],
            }
        return config | dict.fromkeys(("ssl.certificate.location", "ssl.key.location"), self.certificate(user))

    def ssl_context(self, user: str | None = None) -> ssl.SSLContext:
        """Return a client context that trusts the broker. With a user, it has that user's certificate."""
        context = ssl.create_default_context(cafile=self.ca_file)
        if user is not None:
            context.load_cert_chain(self.certificate(user))
        return context

    def add_users(self, state: SecurityState) -> SecurityState:
        """Return the state with these users, unless it has users already, as it does after a restart."""
        if state.users or not self.protocol.has_sasl:
            return state
        return state.with_credentials(
            (user, mechanism, derive_credential(mechanism, password, os.urandom(SALT_BYTES)))
            for user, password in self.users.items()
            for mechanism in ScramMechanism
        )
