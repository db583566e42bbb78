"""Validates a client's TLS and SASL properties. They have librdkafka's names; common Java forms are translated.

No error quotes a value that could be a secret.
"""

import re
from collections.abc import Iterator, Mapping
from difflib import get_close_matches
from typing import Final

from exactlog.core.model.errors import ConfigError
from exactlog.core.model.provider_url import PROVIDER_URL_HINT, PROXY_URL_HINT, is_provider_url, is_proxy_url
from exactlog.core.security.credentials import SCRAM_MECHANISMS
from exactlog.core.security.jaas import parse_jaas
from exactlog.core.security.sasl import OAUTHBEARER, PLAIN

TOKEN_URL: Final = "sasl.oauthbearer.token.endpoint.url"  # noqa: S105  a name
CLIENT_ID: Final = "sasl.oauthbearer.client.id"
CLIENT_SECRET: Final = "sasl.oauthbearer.client.secret"  # noqa: S105  a name
SCOPE: Final = "sasl.oauthbearer.scope"
EXTENSIONS: Final = "sasl.oauthbearer.extensions"
PROXY: Final = "sasl.oauthbearer.token.endpoint.proxy"
JAAS_TOKEN_OPTIONS: Final = {"clientId": CLIENT_ID, "clientSecret": CLIENT_SECRET, "scope": SCOPE}

_PASSWORD: Final = ("sasl.username", "sasl.password")
_TOKEN: Final = (
    TOKEN_URL,
    CLIENT_ID,
    CLIENT_SECRET,
    SCOPE,
    EXTENSIONS,
    PROXY,
    "sasl.oauthbearer.method",
    "https.ca.location",
)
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
_JAVA_DEFAULTS: Final = {
    "ssl.protocol": r"TLS(v1\.[23])?",  # the highest version, and not the only one
    "ssl.enabled.protocols": r".*\bTLSv1\.2\b.*",
    "sasl.oauthbearer.header.urlencode": r"(?i:false)",
    "sasl.oauthbearer.jwt.retriever.class": r"org\.apache\.kafka\..*\.(Default|ClientCredentials|File)JwtRetriever",
    "sasl.oauthbearer.jwt.validator.class": r"org\.apache\.kafka\..*\.(Default|Client)JwtValidator",
}
"""Java's properties, with the values that ask for what this client does anyway."""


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
        hidden = ("password", "secret", "pem", "proxy")
        return repr({name: "..." if name.endswith(hidden) else value for name, value in self.items()})

    def without_login(self) -> ClientProperties:
        """Return the properties for a connection to the same listener that stops before SASL."""
        kept = {name: value for name, value in self.items() if name not in _SASL}
        return ClientProperties(kept | {"security.protocol": "SSL" if self.has_tls else "PLAINTEXT"})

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
        if self.get(PROXY) and not is_proxy_url(self[PROXY]):
            raise ConfigError(f"the value of {PROXY} is not supported", hint=f"{PROXY_URL_HINT}.")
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
        if _is_java_default(given, value):
            continue
        if given.startswith(_JAVA_STORES):
            _check_is_pem(given, properties)
            if given.endswith(".type"):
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


def _is_java_default(name: str, value: str) -> bool:
    return name in _JAVA_DEFAULTS and re.fullmatch(_JAVA_DEFAULTS[name], value.strip()) is not None


def _check_is_pem(name: str, properties: Mapping[str, object]) -> None:
    store, _, field = name.rpartition(".")
    if field == "password" or str(properties.get(f"{store}.type")).strip().upper() != "PEM":
        raise ConfigError(
            f"{name} is not supported: the client reads PEM files, not Java key stores",
            hint=f"Set {store}.type=PEM, or use ssl.ca.location and ssl.certificate.location. "
            "`keytool -exportcert -rfc` and `openssl pkcs12` convert a store.",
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
    module, options = parse_jaas(text)
    options.pop("serviceName", None)  # Java reads it only for Kerberos
    if module == "OAuthBearerLoginModule":
        yield from _jaas_token_options(options)
        return
    if module not in ("PlainLoginModule", "ScramLoginModule"):
        hint = "Use PlainLoginModule, ScramLoginModule or OAuthBearerLoginModule."
        raise ConfigError(f"the login module {module} in sasl.jaas.config is not supported", hint=hint)
    for name, value in options.items():
        if name not in ("username", "password"):
            raise _unsupported_option(name, "Use only username and password.")
        yield f"sasl.{name}", value


def _jaas_token_options(options: Mapping[str, str]) -> Iterator[tuple[str, str]]:
    """Translate the options. Those that start with `ssl.` concern the token endpoint, and not the broker."""
    extensions = []
    has_pem = options.get("ssl.truststore.type", "").upper() == "PEM"
    for name, value in options.items():
        if name in JAAS_TOKEN_OPTIONS:
            yield JAAS_TOKEN_OPTIONS[name], value
        elif name.startswith("extension_"):
            extensions.append(f"{name.removeprefix('extension_')}={value}")
        elif name == "ssl.truststore.location" and has_pem:
            yield "https.ca.location", value
        elif not (name == "ssl.truststore.type" and has_pem) and not _is_java_default(name, value):
            names = ", ".join(JAAS_TOKEN_OPTIONS)
            hint = f"Use {names}, extension_NAME, and ssl.truststore.location with ssl.truststore.type=PEM."
            raise _unsupported_option(name, hint)
    if extensions:
        yield EXTENSIONS, ",".join(extensions)


def _unsupported_option(name: str, hint: str) -> ConfigError:
    return ConfigError(f"the option {name} in sasl.jaas.config is not supported", hint=hint)
