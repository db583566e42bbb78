"""Validates a client's TLS and SASL properties. They have librdkafka's names; common Java forms are translated.

No error quotes a value that could be a secret.
"""

import re
from collections.abc import Iterator, Mapping
from difflib import get_close_matches
from typing import Final

from exactlog.core.model.errors import ConfigError
from exactlog.core.security.credentials import SCRAM_MECHANISMS
from exactlog.core.security.sasl import PLAIN

_SASL: Final = ("sasl.mechanism", "sasl.username", "sasl.password")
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
_ALIASES: Final = {"sasl.mechanisms": "sasl.mechanism", **JAVA_STORE_NAMES}
_CHOICES: Final = {
    "security.protocol": ("PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL"),
    "sasl.mechanism": (PLAIN, *SCRAM_MECHANISMS),
    "ssl.endpoint.identification.algorithm": ("https", "none", ""),
    "enable.ssl.certificate.verification": ("true", "false"),
}
_JAVA_STORES: Final = ("ssl.truststore.", "ssl.keystore.")
_JAAS_OPTION: Final = r"""\s++(\w++)\s*+=\s*+("(?:[^"\\]|\\.)*+"|'(?:[^'\\]|\\.)*+'|[^\s"';]++)"""
_JAAS: Final = re.compile(rf"\s*+[\w.]*\.(?:Plain|Scram)LoginModule\s++required((?:{_JAAS_OPTION})*+)\s*+;?\s*+")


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
        return repr({name: "..." if name.endswith(("password", "pem")) else value for name, value in self.items()})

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
        if self.has_sasl and (missing := [name for name in _SASL if not self.get(name)]):
            raise ConfigError(
                f"security.protocol={protocol} needs {' and '.join(missing)}",
                hint="The mechanisms are PLAIN, SCRAM-SHA-256 and SCRAM-SHA-512.",
            )
        for name in ("ssl.key.location", "ssl.key.password"):
            if name in self and not self.get("ssl.certificate.location"):
                raise ConfigError(f"{name} needs ssl.certificate.location")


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
            yield from _jaas_user(value)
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


def _jaas_user(text: str) -> Iterator[tuple[str, str]]:
    match = _JAAS.fullmatch(text)
    options = dict(re.findall(_JAAS_OPTION, match[1])) if match else {}
    if options.keys() != {"username", "password"}:
        raise ConfigError(
            "sasl.jaas.config must have a PlainLoginModule or ScramLoginModule with only a username and a password",
            hint="Set sasl.username and sasl.password instead.",
        )
    for name, value in options.items():
        yield f"sasl.{name}", re.sub(r"\\(.)", r"\1", value[1:-1]) if value[0] in "\"'" else value
