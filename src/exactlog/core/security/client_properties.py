"""Validates a client's TLS and SASL properties. They have librdkafka's names; common Java forms are translated.

No error quotes a value that could be a secret.
"""

import re
from collections.abc import Iterator, Mapping
from difflib import get_close_matches
from typing import Final

from exactlog.core.model.errors import ConfigError
from exactlog.core.model.provider_url import PROVIDER_URL_HINT, is_provider_url
from exactlog.core.security.credentials import SCRAM_MECHANISMS
from exactlog.core.security.sasl import OAUTHBEARER, PLAIN

TOKEN_URL: Final = "sasl.oauthbearer.token.endpoint.url"  # noqa: S105  a name
CLIENT_ID: Final = "sasl.oauthbearer.client.id"
CLIENT_SECRET: Final = "sasl.oauthbearer.client.secret"  # noqa: S105  a name
SCOPE: Final = "sasl.oauthbearer.scope"
EXTENSIONS: Final = "sasl.oauthbearer.extensions"
JAAS_TOKEN_OPTIONS: Final = {"clientId": CLIENT_ID, "clientSecret": CLIENT_SECRET, "scope": SCOPE}

_PASSWORD: Final = ("sasl.username", "sasl.password")
_TOKEN: Final = (TOKEN_URL, CLIENT_ID, CLIENT_SECRET, SCOPE, EXTENSIONS, "sasl.oauthbearer.method", "https.ca.location")
_SASL: Final = ("sasl.mechanism", *_PASSWORD, *_TOKEN)
_TLS: Final = (
    "ssl.ca.location",
    "ssl.ca.pem",
    "ssl.certificate.location",
    "ssl.key.location",
    "ssl.key.password",
    "ssl.endpoint.identification.algorithm",
    "enable.ssl.certificate.verification",
)
_NAMES: Final = ("bootstrap.servers", "client.id", "security.protocol", *_SASL, *_TLS)
JAVA_STORE_NAMES: Final = {
    "ssl.truststore.location": "ssl.ca.location",
    "ssl.truststore.certificates": "ssl.ca.pem",
    "ssl.keystore.location": "ssl.certificate.location",
}
_ALIASES: Final = {
    "sasl.mechanisms": "sasl.mechanism",
    "sasl.oauthbearer.client.credentials.client.id": CLIENT_ID,
    "sasl.oauthbearer.client.credentials.client.secret": CLIENT_SECRET,
    **JAVA_STORE_NAMES,
}
_CHOICES: Final = {
    "security.protocol": ("PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL"),
    "sasl.mechanism": (PLAIN, *SCRAM_MECHANISMS, OAUTHBEARER),
    "sasl.oauthbearer.method": ("oidc",),
    "ssl.endpoint.identification.algorithm": ("https", "none", ""),
    "enable.ssl.certificate.verification": ("true", "false"),
}
_JAVA_STORES: Final = ("ssl.truststore.", "ssl.keystore.")
_JAAS_OPTION: Final = r"""\s++(\w++)\s*+=\s*+("(?:[^"\\]|\\.)*+"|'(?:[^'\\]|\\.)*+'|[^\s"';]++)"""
_JAAS: Final = re.compile(
    rf"\s*+[\w.]*\.(Plain|Scram|OAuthBearer)LoginModule\s++required((?:{_JAAS_OPTION})*+)\s*+;?\s*+"
)


class ClientProperties(Mapping[str, str]):
    """Valid properties under librdkafka's names. The mapping is immutable, and its `repr` has no passwords.

    Raises:
        ConfigError: a property is unknown, invalid or missing, or would have no effect.
    """

    def __init__(self, properties: Mapping[str, object] | None = None) -> None:
        self._values: dict[str, str] = {}
        for name, value in _translate(properties or {}):
            if self._values.setdefault(name, value) != value:
                raise ConfigError(f"the client property {name} is set twice, under different names")
        protocol = self.get("security.protocol", "PLAINTEXT")
        self.has_tls, self.has_sasl = protocol.endswith("SSL"), protocol.startswith("SASL")
        self._check_combination(protocol)

    def __getitem__(self, name: str) -> str:
        return self._values[name]

    def __iter__(self) -> Iterator[str]:
        return iter(self._values)

    def __len__(self) -> int:
        return len(self._values)

    def __hash__(self) -> int:
        return hash(frozenset(self.items()))

    def __repr__(self) -> str:
        hidden = ("password", "secret", "pem")
        return repr({name: "..." if name.endswith(hidden) else value for name, value in self.items()})

    def _check_combination(self, protocol: str) -> None:
        for names, is_used, choices in (
            (_SASL, self.has_sasl, "SASL_SSL or SASL_PLAINTEXT"),
            (_TLS, self.has_tls, "SASL_SSL or SSL"),
        ):
            if not is_used and (unused := [name for name in names if name in self]):
                raise ConfigError(
                    f"{unused[0]} has no effect with security.protocol={protocol}",
                    hint=f"Set security.protocol to {choices}, or remove the property.",
                )
        if self.has_sasl:
            self._check_login(protocol)
        for name in ("ssl.key.location", "ssl.key.password"):
            if name in self and not self.get("ssl.certificate.location"):
                raise ConfigError(f"{name} needs ssl.certificate.location")

    def _check_login(self, protocol: str) -> None:
        has_token = self.get("sasl.mechanism") == OAUTHBEARER
        if not has_token:
            needed = ["sasl.mechanism", *_PASSWORD]
            hint = "The mechanisms are PLAIN, SCRAM-SHA-256, SCRAM-SHA-512 and OAUTHBEARER."
        else:
            needed = [TOKEN_URL]
            hint = "Name the identity provider's token endpoint and a client of it, or a file: URL that holds a token."
            if self.get(TOKEN_URL, "").startswith("http"):
                needed += [CLIENT_ID, CLIENT_SECRET]
        if missing := [name for name in needed if not self.get(name)]:
            raise ConfigError(f"security.protocol={protocol} needs {' and '.join(missing)}", hint=hint)
        for name in _PASSWORD if has_token else _TOKEN:
            if name in self:
                raise ConfigError(
                    f"{name} has no effect with sasl.mechanism={self['sasl.mechanism']}", hint="Remove it."
                )
        if has_token and not is_provider_url(self[TOKEN_URL]):
            raise ConfigError(f"the value of {TOKEN_URL} is not supported", hint=f"{PROVIDER_URL_HINT}.")
        if not all(re.fullmatch(r"(?!auth=)[A-Za-z]+=[ -~]+", each) for each in self.extensions):
            raise ConfigError(f"{EXTENSIONS} is malformed", hint="Write it as key=value,key=value.")

    @property
    def extensions(self) -> list[str]:
        """The SASL extensions that accompany a token, each as `key=value`."""
        return [each.strip() for each in self.get(EXTENSIONS, "").split(",") if each.strip()]


def _translate(properties: Mapping[str, object]) -> Iterator[tuple[str, str]]:
    if not isinstance(properties, Mapping):
        raise ConfigError(f"client properties must be a mapping, not {type(properties).__name__}")
    for given, raw in properties.items():
        name, value = _ALIASES.get(given, given), _text(given, raw)
        if given.startswith(_JAVA_STORES):
            store, _, field = given.rpartition(".")
            if field == "password" or str(properties.get(f"{store}.type")).strip().upper() != "PEM":
                raise ConfigError(
                    f"{given} is not supported: the client reads PEM files, not Java key stores",
                    hint=f"Set {store}.type=PEM, or use ssl.ca.location and ssl.certificate.location. "
                    "`keytool -exportcert -rfc` and `openssl pkcs12` convert a store.",
                )
            if field == "type":
                continue
        if name == "sasl.jaas.config":
            yield from _jaas_login(value)
        elif name == "sasl.login.callback.handler.class" and value.strip().endswith(".OAuthBearerLoginCallbackHandler"):
            yield "sasl.oauthbearer.method", "oidc"
        elif name in _CHOICES:
            yield name, _choice(name, value)
        elif name in _NAMES:
            yield name, value if name.endswith("password") else value.strip()
        else:
            close = get_close_matches(name, _NAMES, n=1, cutoff=0.8)
            raise ConfigError(
                f"the client property {name} is not supported",
                hint=f"Did you mean {close[0]}?" if close else f"Remove it. The client supports {', '.join(_NAMES)}.",
            )


def _text(name: str, value: object) -> str:
    if isinstance(value, bool):
        return str(value).lower()
    if not isinstance(value, str) and not hasattr(value, "__fspath__"):
        raise ConfigError(f"the client property {name} must be a string, not {type(value).__name__}")
    if re.search("[\0\ud800-\udfff]", str(value)):
        raise ConfigError(f"the client property {name} contains a NUL character or is not valid Unicode")
    return str(value)


def _choice(name: str, value: str) -> str:
    for choice in _CHOICES[name]:
        if choice.lower() == value.strip().lower():
            return choice
    raise ConfigError(
        f"the value of {name} is not supported", hint=f"Use one of {', '.join(filter(None, _CHOICES[name]))}."
    )


def _jaas_login(text: str) -> Iterator[tuple[str, str]]:
    match = _JAAS.fullmatch(text)
    options = {name: _unquote(value) for name, value in re.findall(_JAAS_OPTION, match[2] if match else "")}
    if match and match[1] == "OAuthBearer":
        yield from _jaas_token_options(options)
        return
    if options.keys() != {"username", "password"}:
        raise ConfigError(
            "sasl.jaas.config must have a PlainLoginModule or ScramLoginModule with only a username and a password, "
            "or an OAuthBearerLoginModule",
            hint="Set sasl.username and sasl.password instead.",
        )
    for name, value in options.items():
        yield f"sasl.{name}", value


def _jaas_token_options(options: Mapping[str, str]) -> Iterator[tuple[str, str]]:
    extensions = []
    for name, value in options.items():
        if name in JAAS_TOKEN_OPTIONS:
            yield JAAS_TOKEN_OPTIONS[name], value
        elif name.startswith("extension_"):
            extensions.append(f"{name.removeprefix('extension_')}={value}")
        else:
            hint = f"Use {', '.join(JAAS_TOKEN_OPTIONS)} and extension_NAME."
            raise ConfigError(f"the option {name} in sasl.jaas.config is not supported", hint=hint)
    if extensions:
        yield EXTENSIONS, ",".join(extensions)


def _unquote(value: str) -> str:
    return re.sub(r"\\(.)", r"\1", value[1:-1]) if value[0] in "\"'" else value
