"""Certificates and users for a test broker, and the matching settings for its clients."""

import os
import ssl
import weakref
from collections.abc import Mapping
from datetime import UTC, datetime
from typing import TYPE_CHECKING

from exactlog.core.config.broker_keys import SASL_MECHANISMS
from exactlog.core.config.listeners import SecurityProtocol
from exactlog.core.model.clock import Clock
from exactlog.core.model.errors import ConfigError
from exactlog.core.security.credentials import SALT_BYTES, ScramMechanism, derive_credential
from exactlog.core.security.security_state_format import SecurityState
from exactlog.extras import install_hint
from exactlog.testing.temporary_folder import TemporaryFolder

if TYPE_CHECKING:
    from exactlog.testing.token_issuer import TokenIssuer


class Security:
    """How a test broker is secured: `Broker(security=Security({"admin": "secret", "alice": "secret too"}))`.

    It creates a certificate authority in a temporary directory, which needs the `testing` extra.

    Args:
        users: passwords by user name. The first user is a super user. The default is `admin` with a random password.
        protocol: SASL_SSL, SASL_PLAINTEXT, or SSL, which requires client certificates.
        acls: whether to enable ACLs. The other users can then do nothing until they get some.
        token_lifetime_s: also accept tokens (OAUTHBEARER), and issue them with this lifetime. `client_config` then
            logs in with them. Expiry times are rounded up to a second, and there is no tolerance for clock skew.

    Attributes:
        ca_file: the PEM file of the authority, which signs the certificates of the broker and of its clients.
        token_url: a token endpoint for the client credentials grant, or empty text without `token_lifetime_s`. A
            client's id and secret are a user's name and password.
    """

    def __init__(
        self,
        users: Mapping[str, str] | None = None,
        *,
        protocol: str = "SASL_SSL",
        acls: bool = False,
        token_lifetime_s: float | None = None,
    ) -> None:
        if protocol not in {"SASL_SSL", "SASL_PLAINTEXT", "SSL"}:
            raise ConfigError(f"Security cannot use protocol {protocol!r}", hint="Use SASL_SSL, SASL_PLAINTEXT or SSL.")
        if token_lifetime_s is not None and (protocol == "SSL" or not token_lifetime_s > 0):
            raise ConfigError("token_lifetime_s must be positive, and needs the protocol SASL_SSL or SASL_PLAINTEXT")
        try:
            import trustme  # noqa: PLC0415  optional
        except ModuleNotFoundError as error:
            hint = install_hint("testing")
            raise ConfigError(f"Security needs the package {error.name}", hint=hint) from error
        self.users = dict(users or {"admin": os.urandom(16).hex()})
        self.protocol = SecurityProtocol(protocol)
        self._has_acls = acls
        self._authority = trustme.CA()
        self._folder = TemporaryFolder("exactlog-certificates-")
        self._directory = self._folder.path
        self.ca_file = str(self._directory / "ca.pem")
        self._authority.cert_pem.write_to_path(self.ca_file)
        self._broker_file = self.certificate("broker")
        self.token_url = ""
        self._issuer: TokenIssuer | None = None
        self._token_settings: dict[str, str] = {}
        if token_lifetime_s is not None:
            self._start_issuer(token_lifetime_s)

    def token(self, user: str | None = None, **claims: object) -> str:
        """Issue a token for any user name, dated by the broker's clock. The default is the first user.

        `claims` replace the usual ones, and None removes one. For example, `aud="other"` and `exp=0` are rejected.
        """
        if self._issuer is None:
            raise ConfigError("this Security issues no tokens", hint="Create it with Security(token_lifetime_s=60).")
        return self._issuer.token(user or next(iter(self.users)), claims)

    def _start_issuer(self, lifetime_s: float) -> None:
        try:
            from exactlog.testing.token_issuer import AUDIENCE, ISSUER, TokenEndpoint, TokenIssuer  # noqa: PLC0415
        except ModuleNotFoundError as error:
            raise ConfigError(f"tokens need the package {error.name}", hint=install_hint("testing")) from error
        self._issuer = TokenIssuer(lifetime_s)
        endpoint = TokenEndpoint(self._issuer, self.users)
        weakref.finalize(self, endpoint.stop)
        self.token_url = endpoint.url
        key_file = self._directory / "keys.json"
        key_file.write_text(self._issuer.key_set())
        self._token_settings = {
            "sasl.enabled.mechanisms": ",".join((*SASL_MECHANISMS, "OAUTHBEARER")),
            "sasl.oauthbearer.jwks.endpoint.url": key_file.as_uri(),
            "sasl.oauthbearer.expected.issuer": ISSUER,
            "sasl.oauthbearer.expected.audience": AUDIENCE,
            "sasl.oauthbearer.clock.skew.seconds": "0",
        }

    def _use_clock(self, clock: Clock) -> None:
        if self._issuer is not None:
            self._issuer.clock = clock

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
            **self._token_settings,
        }

    def client_config(self, user: str | None = None) -> dict[str, str]:
        """Return librdkafka's properties for connecting as the user. The default is the first user."""
        user = user or next(iter(self.users))
        config = {"security.protocol": self.protocol.value}
        if self.protocol.has_tls:
            config["ssl.ca.location"] = self.ca_file
        if self.token_url:
            return config | {
                "sasl.mechanism": "OAUTHBEARER",
                "sasl.oauthbearer.method": "oidc",
                "sasl.oauthbearer.token.endpoint.url": self.token_url,
                "sasl.oauthbearer.client.id": user,
                "sasl.oauthbearer.client.secret": self.users[user],
            }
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
