"""What the broker does with a setting of Apache Kafka that is not one of its own keys.

Such a setting is translated if exactlog has the same setting under another name or unit. It is rejected if ignoring it
would break a promise of security or durability. Any other is checked for its type, and then ignored with a notice.
"""

from collections.abc import Mapping
from typing import Final

from msgspec import Struct

from exactlog.core.config.definition import ConfigKey, InvalidConfig, parse_config_value
from exactlog.core.config.inert_keys import INERT_BROKER_KEYS

MINUTE_MS: Final = 60_000
HOUR_MS: Final = 60 * MINUTE_MS

TRANSLATED: Final[Mapping[str, tuple[str, int]]] = {
    "broker.id": ("node.id", 1),
    "log.dirs": ("data.dir", 1),
    "log.dir": ("data.dir", 1),
    "log.retention.minutes": ("retention.ms", MINUTE_MS),
    "log.retention.hours": ("retention.ms", HOUR_MS),
    "log.roll.hours": ("log.roll.ms", HOUR_MS),
    "max.connections": ("connections.max", 1),
    "transaction.abort.timed.out.transaction.cleanup.interval.ms": ("check_interval_ms", 1),
}
"""The key and the factor for each of Kafka's names. The key itself takes precedence, and then the earlier name."""

FLUSH_KEYS: Final = ("log.flush.interval.messages", "log.flush.interval.ms")
"""Flush mode `commit` is at least as durable as any of their values. The other modes are not."""

_NO_PLUGINS: Final = "exactlog cannot load Java classes"
_ONLY_DEFAULT: Final = {
    "alter.config.policy.class.name": _NO_PLUGINS,
    "authorizer.class.name": "Set acl.enabled=true instead",
    "config.providers": "Pass secrets in EXACTLOG_* environment variables instead",
    "create.topic.policy.class.name": _NO_PLUGINS,
    "max.connections.per.ip.overrides": "Use ACLs or a firewall to restrict addresses",
    "principal.builder.class": _NO_PLUGINS,
    "remote.log.storage.system.enable": "exactlog has no tiered storage",
    "security.inter.broker.protocol": "Set cluster.tls.ca, cluster.tls.cert and cluster.tls.key instead",
    "security.providers": _NO_PLUGINS,
}
"""Keys whose other values make a promise that exactlog cannot keep, each with a hint."""

_SECURITY_PREFIXES: Final = ("ssl.", "sasl.", "listener.name.", "delegation.token.secret.")


class Translated(Struct, frozen=True):
    """Settings as text: those of the broker's own keys, and Kafka's settings that have no effect."""

    own: dict[str, str]
    inert: dict[str, str]


def find_kafka_key(name: str) -> ConfigKey | None:
    """Return the definition of a key in `INERT_BROKER_KEYS`. Its default is text, whatever its type."""
    inert = INERT_BROKER_KEYS.get(name)
    if inert is None:
        return None
    return ConfigKey(
        name=name,
        type=inert.type,
        default=inert.default,
        documentation=f"Sets {TRANSLATED[name][0]}." if name in TRANSLATED else "A setting of Apache Kafka.",
        acts=name in TRANSLATED,
        is_dynamic=inert.is_dynamic,
    )


def security_hint(name: str) -> str:
    """Explain why an unknown key of TLS or SASL is not ignored. Return an empty string for any other name."""
    if not name.startswith(_SECURITY_PREFIXES):
        return ""
    return (
        "exactlog does not support this security setting and will not ignore it. Remove it if you can do without it. "
        "See docs/security.md."
    )


def translate(texts: Mapping[str, str]) -> Translated | InvalidConfig:
    """Separate the names of `INERT_BROKER_KEYS` from the others, and check and translate their values."""
    own = {name: text for name, text in texts.items() if name not in INERT_BROKER_KEYS}
    inert = {name: text.strip() for name, text in texts.items() if name not in own}
    for name, text in inert.items():
        if (invalid := _check(name, text)) is not None:
            return invalid
    for name, (key, factor) in TRANSLATED.items():
        if name not in inert or key in own:
            continue
        text = inert.pop(name)
        if "," in text:
            hint = "Name one directory, or set data.dir"
            return InvalidConfig(f"{name} names several directories, but exactlog uses only one", (name,), hint)
        own[key] = text if factor == 1 else str(max(int(text) * factor, -1))
    return Translated(own, inert)


def _check(name: str, text: str) -> InvalidConfig | None:
    key = find_kafka_key(name)
    assert key is not None
    parsed = parse_config_value(key, text)
    if isinstance(parsed, InvalidConfig):
        return parsed
    if name in _ONLY_DEFAULT and text.lower() != str(key.default).lower():
        return InvalidConfig(f"{name} is not supported, and ignoring it would be unsafe", (name,), _ONLY_DEFAULT[name])
    return None
