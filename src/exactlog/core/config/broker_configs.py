"""Validation and description of the broker's configuration."""

import re
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from exactlog.core.config.broker_keys import BROKER_CONFIG_KEYS, PORT_MAX, SASL_MECHANISMS, BrokerSettings
from exactlog.core.config.definition import (
    LONG_MAX,
    ConfigEntry,
    ConfigKey,
    ConfigSource,
    ConfigSynonym,
    ConfigType,
    ConfigValue,
    InvalidConfig,
    format_config_value,
    index_config_keys,
    parse_config_value,
    unknown_key_hint,
)
from exactlog.core.config.http_addresses import find_invalid_address
from exactlog.core.config.inert_keys import INERT_BROKER_KEYS
from exactlog.core.config.kafka_settings import FLUSH_KEYS, TRANSLATED, find_kafka_key, security_hint, translate
from exactlog.core.config.listeners import Listener, SecurityProtocol, format_address, parse_listeners
from exactlog.core.config.topic_configs import KAFKA_TOPIC_DEFAULTS, TOPIC_CONFIG_KEYS, TopicConfig
from exactlog.core.model.errors import ConfigError
from exactlog.core.model.provider_url import PROVIDER_URL_HINT, PROXY_URL_HINT, is_provider_url, is_proxy_url

_KEYS_BY_NAME: Final = index_config_keys(BROKER_CONFIG_KEYS)
_TOPIC_DEFAULTS: Final = {
    key.attribute: _KEYS_BY_NAME[key.broker_key].attribute for key in TOPIC_CONFIG_KEYS if key.broker_key is not None
}
"""Maps an attribute of `TopicConfig` to the attribute of `BrokerConfig` that supplies its default."""
_REPLICA_COUNTS: Final = (
    "default.replication.factor",
    "offsets.topic.replication.factor",
    "transaction.state.log.replication.factor",
)


class BrokerConfig(BrokerSettings, frozen=True, kw_only=True):
    """The broker's configuration, with one attribute per key. See `docs/reference/configuration.md`.

    Attributes:
        data_dir: the data directory, or None to keep everything in memory.
        inert_settings: the names and values of Kafka's settings that were given at startup and have no effect.
    """

    data_dir: Path | None = None
    inert_settings: tuple[tuple[str, str], ...] = ()

    def __repr__(self) -> str:
        secret = {key.attribute for key in BROKER_CONFIG_KEYS if key.type is ConfigType.PASSWORD}
        shown = (f"{name}={'...' if name in secret else repr(getattr(self, name))}" for name in self.__struct_fields__)
        return f"BrokerConfig({', '.join(shown)})"

    @property
    def client_listeners(self) -> tuple[Listener, ...]:
        """The listeners for Kafka clients. There is at least one, and `advertised` applies to the first."""
        parsed = _parse_listeners(self)
        if isinstance(parsed, InvalidConfig):
            raise ConfigError(parsed.reason, hint=parsed.hint)
        first, *others = parsed
        return replace(first, advertised=first.advertised or self.advertised_address), *others

    @property
    def http_protocol(self) -> SecurityProtocol:
        """The protection of HTTP, where SASL stands for Basic authentication."""
        if self.http_security_protocol != "auto":
            return SecurityProtocol(self.http_security_protocol)
        protocols = [listener.protocol for listener in self.client_listeners]
        prefix = "SASL_" if any(protocol.has_sasl for protocol in protocols) else ""
        return SecurityProtocol(prefix + ("SSL" if any(protocol.has_tls for protocol in protocols) else "PLAINTEXT"))

    @property
    def is_secured(self) -> bool:
        """Whether some clients must authenticate, or are subject to ACLs."""
        protocols = (self.http_protocol, *(listener.protocol for listener in self.client_listeners))
        return self.acl_enabled or any(
            protocol.has_sasl or (protocol.has_tls and self.ssl_client_auth != "none") for protocol in protocols
        )

    @property
    def http_root(self) -> str:
        """The path prefix of HTTP, without a final slash."""
        return self.http_path_prefix.removesuffix("/")

    @property
    def super_principals(self) -> frozenset[str]:
        """The principals in `super.users`. A comma separates two of them only if `User:` follows it."""
        return frozenset(name.strip() for name in re.split(r";|,(?=\s*User:)", self.super_users)) - {""}

    @property
    def has_tokens(self) -> bool:
        """Whether clients may log in with tokens."""
        return "OAUTHBEARER" in self.sasl_enabled_mechanisms

    @property
    def has_http(self) -> bool:
        """Whether the broker serves HTTP."""
        return self.http_port >= 0

    @property
    def advertised_address(self) -> tuple[str, int] | None:
        """The host and port advertised to clients, or None to advertise the listening address."""
        return parse_host_port(self.advertised)

    @property
    def has_consumer_protocol(self) -> bool:
        """Whether groups may use the consumer protocol (KIP-848)."""
        return "consumer" in self.group_coordinator_rebalance_protocols

    @property
    def topic_defaults(self) -> TopicConfig:
        """The configuration of a topic that has no overrides."""
        values = {topic: getattr(self, broker) for topic, broker in _TOPIC_DEFAULTS.items()}
        return replace(KAFKA_TOPIC_DEFAULTS, **values)


def parse_host_port(text: str) -> tuple[str, int] | None:
    """Parse `HOST:PORT` or `[IPV6]:PORT`. Return None if `text` has neither form."""
    host, _, port = text.rpartition(":")
    if host.startswith("[") and host.endswith("]"):
        host = host[1:-1]
    elif ":" in host:
        return None
    is_port = port.isascii() and port.isdigit() and len(port) <= 5 and 1 <= int(port) <= PORT_MAX
    return (host, int(port)) if host and is_port else None


class UnknownConfig(Struct, frozen=True):
    """A name that is not a broker configuration key. `hint` says what to use instead, if anything."""

    name: str
    hint: str


def find_broker_config_key(name: str, *, with_hint: bool = True) -> ConfigKey | UnknownConfig:
    """Look up a key of the broker or of Kafka. The hint for an unknown name takes about a millisecond to find."""
    key = _KEYS_BY_NAME.get(name) or find_kafka_key(name)
    return key or UnknownConfig(
        name, (security_hint(name) or unknown_key_hint(name, _KEYS_BY_NAME)) if with_hint else ""
    )


def validate_broker_config(texts: Mapping[str, str]) -> BrokerConfig | InvalidConfig:
    """Build a configuration from `texts` and the defaults, or return why it is invalid. Aliases must be resolved."""
    values: dict[str, ConfigValue] = {key.attribute: key.default for key in BROKER_CONFIG_KEYS}
    translated = translate(texts)
    if isinstance(translated, InvalidConfig):
        return translated
    for name, text in translated.own.items():
        parsed = parse_config_value(_KEYS_BY_NAME[name], text)
        if isinstance(parsed, InvalidConfig):
            return parsed
        values[_KEYS_BY_NAME[name].attribute] = parsed.value
    in_memory, data_dir = values.pop("in_memory"), str(values.pop("data_dir"))
    config: BrokerConfig = replace(BrokerConfig(), data_dir=None if in_memory else Path(data_dir), **values)
    config = replace(config, inert_settings=tuple(sorted(translated.inert.items())))
    return _find_conflict(config) or config


class LayeredBrokerConfig(Struct, frozen=True, kw_only=True):
    """The startup configuration and the dynamic overrides that clients have set (KIP-226).

    Attributes:
        started_with: the configuration from flags, the environment and the file.
        cluster: cluster-wide overrides as unparsed text, by canonical key name.
        node: overrides for this broker. They take precedence over the other two.
    """

    started_with: BrokerConfig
    cluster: Mapping[str, str] = {}
    node: Mapping[str, str] = {}

    def in_force(self) -> BrokerConfig | InvalidConfig:
        """Return the effective configuration, or the reason why it is invalid."""
        values: dict[str, ConfigValue] = {}
        for name, text in {**self.cluster, **self.node}.items():
            key = find_broker_config_key(name)
            if isinstance(key, UnknownConfig):
                return InvalidConfig(f"Unknown broker config name: {name}", (name,), key.hint)
            parsed = parse_config_value(key, text)
            if isinstance(parsed, InvalidConfig):
                return parsed
            if key.name in _KEYS_BY_NAME:
                values[key.attribute] = parsed.value
        config: BrokerConfig = replace(self.started_with, **values)
        return _find_conflict(config) or config


def describe_broker_config(layers: LayeredBrokerConfig) -> tuple[ConfigEntry, ...]:
    """Return the DescribeConfigs entries of this broker. Only dynamic keys are writable."""
    return tuple(_describe(key, layers) for key in BROKER_CONFIG_KEYS)


def describe_for_kafka_tools(
    layers: LayeredBrokerConfig, *, replica_count: int, requested: Iterable[str] = ()
) -> tuple[ConfigEntry, ...]:
    """Return the entries of `describe_broker_config`, and those that tools look up under Kafka's names.

    These are the aliases, the translated keys and replication factors with their real values, and the inert keys that
    are set or `requested`.
    """
    own = {entry.name: entry for entry in describe_broker_config(layers)}
    entries = [replace(own[key.name], name=name) for name, key in _KEYS_BY_NAME.items()]
    for key in _kafka_keys(
        {
            *TRANSLATED,
            *_REPLICA_COUNTS,
            *dict(layers.started_with.inert_settings),
            *layers.cluster,
            *layers.node,
            *requested,
        }
    ):
        if key.name in TRANSLATED:
            name, factor = TRANSLATED[key.name]
            value = own[name].value if factor == 1 else str(int(own[name].value) // factor)
            # Never a dynamic source, because some tools write all dynamic entries back and this key is read-only.
            source = max(own[name].source, ConfigSource.STATIC_BROKER_CONFIG)
            entries.append(_entry(key, (ConfigSynonym(key.name, value, source),)))
        elif key.name in _REPLICA_COUNTS:
            entries.append(_entry(key, (ConfigSynonym(key.name, str(replica_count), ConfigSource.DEFAULT_CONFIG),)))
        else:
            entries.append(_describe(key, layers))
    return tuple(entries)


def _kafka_keys(names: Iterable[str]) -> list[ConfigKey]:
    return [key for name in sorted(names) if (key := find_kafka_key(name)) is not None]


def describe_cluster_config(layers: LayeredBrokerConfig) -> tuple[ConfigEntry, ...]:
    """Return the DescribeConfigs entries of the cluster default, which are only its dynamic overrides."""
    entries = []
    for key in (*BROKER_CONFIG_KEYS, *_kafka_keys(layers.cluster)):
        if key.name in layers.cluster:
            synonym = ConfigSynonym(key.name, layers.cluster[key.name], ConfigSource.DYNAMIC_DEFAULT_BROKER_CONFIG)
            entries.append(_entry(key, (synonym,)))
    return tuple(entries)


def _find_conflict(config: BrokerConfig) -> InvalidConfig | None:
    if config.advertised and config.advertised_address is None:
        return InvalidConfig(
            f"Invalid value {config.advertised} for configuration advertised: Not of the form HOST:PORT",
            ("advertised",),
            "Use a value such as localhost:9092",
        )
    if config.group_consumer_heartbeat_interval_ms >= config.group_consumer_session_timeout_ms:
        return InvalidConfig(
            f"group.consumer.heartbeat.interval.ms ({config.group_consumer_heartbeat_interval_ms}) is not below "
            f"group.consumer.session.timeout.ms ({config.group_consumer_session_timeout_ms})",
            ("group.consumer.heartbeat.interval.ms", "group.consumer.session.timeout.ms"),
            "Lower the first or raise the second",
        )
    if not config.group_consumer_assignors:
        return InvalidConfig("group.consumer.assignors is empty", ("group.consumer.assignors",), "Use uniform,range")
    if conflict := _find_kafka_conflict(config):
        return conflict
    if config.min_timeout_ms > config.transaction_max_timeout_ms:
        return InvalidConfig(
            f"min_timeout_ms ({config.min_timeout_ms}) is above "
            f"transaction.max.timeout.ms ({config.transaction_max_timeout_ms})",
            ("min_timeout_ms", "transaction.max.timeout.ms"),
            "Lower the first or raise the second",
        )
    return _find_security_conflict(config) or find_invalid_address(
        config.http_path_prefix, config.http_cors_origins, config.http_allowed_hosts
    )


def _parse_listeners(config: BrokerConfig) -> tuple[Listener, ...] | InvalidConfig:
    if not config.listeners and not config.advertised_listeners:
        return (Listener("PLAINTEXT", SecurityProtocol.PLAINTEXT, config.host, config.port),)
    return parse_listeners(
        config.listeners or (f"PLAINTEXT://{format_address(config.host, config.port)}",),
        advertised=config.advertised_listeners,
        protocol_map=config.listener_security_protocol_map,
        controller_names=config.controller_listener_names,
        default_host=config.host,
    )


def _find_security_conflict(config: BrokerConfig) -> InvalidConfig | None:
    listeners = _parse_listeners(config)
    if isinstance(listeners, InvalidConfig):
        return listeners
    protocols = [listener.protocol for listener in listeners] + [config.http_protocol]
    if any(protocol.has_tls for protocol in protocols) and not config.ssl_certificate_location:
        hint = "Set it and ssl.key.location to PEM files"
        return InvalidConfig("TLS needs ssl.certificate.location", ("listeners", "http.security.protocol"), hint)
    if config.ssl_client_auth != "none" and not config.ssl_ca_location:
        hint = "Set it to the PEM file of the authority that signs client certificates"
        return InvalidConfig("ssl.client.auth needs ssl.ca.location", ("ssl.client.auth",), hint)
    if any(protocol.has_sasl for protocol in protocols) and not config.sasl_enabled_mechanisms:
        hint = f"Choose from {', '.join(SASL_MECHANISMS)}"
        return InvalidConfig("sasl.enabled.mechanisms is empty", ("sasl.enabled.mechanisms",), hint)
    if malformed := sorted(name for name in config.super_principals if not name.startswith("User:")):
        hint = f"Write User:{malformed[0]}, and separate principals with semicolons"
        return InvalidConfig(f"Invalid value {malformed[0]} for configuration super.users", ("super.users",), hint)
    return _find_token_conflict(config)


def _find_token_conflict(config: BrokerConfig) -> InvalidConfig | None:
    url = config.sasl_oauthbearer_jwks_endpoint_url
    url_key = "sasl.oauthbearer.jwks.endpoint.url"
    if not config.has_tokens:
        hint = "Add OAUTHBEARER to sasl.enabled.mechanisms"
        return InvalidConfig(f"{url_key} has no effect", (url_key,), hint) if url else None
    if not is_provider_url(url):
        return InvalidConfig(
            f"OAUTHBEARER needs a valid {url_key}", (url_key, "sasl.enabled.mechanisms"), PROVIDER_URL_HINT
        )
    if config.sasl_oauthbearer_jwks_endpoint_proxy and not is_proxy_url(config.sasl_oauthbearer_jwks_endpoint_proxy):
        proxy_key = "sasl.oauthbearer.jwks.endpoint.proxy"
        return InvalidConfig(f"{proxy_key} is not a proxy's URL", (proxy_key,), PROXY_URL_HINT)
    for claim, expected, is_optional in (
        ("issuer", config.sasl_oauthbearer_expected_issuer, config.sasl_oauthbearer_allow_unverified_issuer),
        ("audience", config.sasl_oauthbearer_expected_audience, config.sasl_oauthbearer_allow_unverified_audience),
    ):
        if not expected and not is_optional:
            hint = f"Set it, or accept any {claim} with sasl.oauthbearer.allow.unverified.{claim}=true"
            return InvalidConfig(f"OAUTHBEARER needs sasl.oauthbearer.expected.{claim}", (url_key,), hint)
    return None


def _find_kafka_conflict(config: BrokerConfig) -> InvalidConfig | None:
    if config.log_cleaner_min_compaction_lag_ms > config.log_cleaner_max_compaction_lag_ms:
        lags = ("log.cleaner.min.compaction.lag.ms", "log.cleaner.max.compaction.lag.ms")
        return InvalidConfig(" is above ".join(lags), lags, "Lower the first or raise the second")
    flushes = tuple(name for name, text in config.inert_settings if name in FLUSH_KEYS and int(text) < LONG_MAX)
    if flushes and config.flush_mode != "commit":
        reason = f"{flushes[0]} asks for fsyncs that flush.mode={config.flush_mode} does not make"
        return InvalidConfig(reason, (*flushes, "flush.mode"), "Remove it, or use flush.mode=commit")
    return None


def _describe(key: ConfigKey, layers: LayeredBrokerConfig) -> ConfigEntry:
    synonyms = [
        ConfigSynonym(key.name, values[key.name], source)
        for values, source in (
            (layers.node, ConfigSource.DYNAMIC_BROKER_CONFIG),
            (layers.cluster, ConfigSource.DYNAMIC_DEFAULT_BROKER_CONFIG),
        )
        if key.name in values
    ]
    started_with, default = _value_text(key, layers.started_with), format_config_value(key.default)
    if started_with != default:
        synonyms.append(ConfigSynonym(key.name, started_with, ConfigSource.STATIC_BROKER_CONFIG))
    synonyms.append(ConfigSynonym(key.name, default, ConfigSource.DEFAULT_CONFIG))
    return _entry(key, tuple(synonyms))


def _entry(key: ConfigKey, synonyms: tuple[ConfigSynonym, ...]) -> ConfigEntry:
    is_sensitive = key.type is ConfigType.PASSWORD
    if is_sensitive:
        synonyms = tuple(replace(synonym, value="") for synonym in synonyms)
    return ConfigEntry(
        name=key.name,
        value=synonyms[0].value,
        source=synonyms[0].source,
        is_read_only=not key.is_dynamic,
        is_sensitive=is_sensitive,
        type=key.type,
        documentation=key.explanation,
        synonyms=synonyms,
    )


def _value_text(key: ConfigKey, config: BrokerConfig) -> str:
    match key.name:
        case "in.memory":
            return format_config_value(config.data_dir is None)
        case "data.dir":
            return "" if config.data_dir is None else str(config.data_dir)
        case name if name in INERT_BROKER_KEYS:
            return dict(config.inert_settings).get(name, str(key.default))
        case _:
            return format_config_value(getattr(config, key.attribute))
