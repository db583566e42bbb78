"""The settings that members compare, because a failover would change the cluster's behaviour if they differed.

Every setting is compared unless it is listed here as a member's own, so a new one cannot be forgotten.
"""

import hashlib
from typing import Final

from exactlog.core.cluster.cluster_state_format import DIGEST_PREFIX
from exactlog.core.config.broker_configs import BrokerConfig
from exactlog.core.config.broker_keys import BROKER_CONFIG_KEYS
from exactlog.core.config.definition import ConfigType, format_config_value

_OWN: Final = frozenset(
    {
        "advertised",
        "advertised.listeners",
        "broker.rack",
        "cluster.advertised",
        "cluster.copy.bytes.per.second",
        "cluster.insecure",
        "cluster.listen",
        "cluster.name",
        "cluster.scrub.bytes.per.second",
        "controller.listener.names",
        "data.dir",
        "disk.reserve.bytes",
        "host",
        "http.advertised",
        "http.host",
        "http.port",
        "in.memory",
        "listener.security.protocol.map",
        "listeners",
        "node.id",
        "open.files.max",
        "port",
    }
)
_OWN_PREFIXES: Final = ("cluster.etcd", "cluster.tls.", "ssl.key.")
_PRESENCE_SUFFIXES: Final = (".file", ".location", "http.allowed.hosts")
"""Each member has its own paths and names, but either all of them set one or none does."""
_CONFIDENTIAL: Final = frozenset({"backup.url", "super.users"})
"""The status is visible to users who may not read the configuration."""
_ALWAYS_STORED: Final = frozenset(
    {"acl.enabled", "cluster.lag.ms", "cluster.min.in.sync", "cluster.timeout.ms", "schema.registry.enable"}
)
"""Releases up to 0.3.0 store exactly these."""
_OTHER_DEFAULT_IN_RELEASE_1: Final = {"retention.ms", "offsets.retention.minutes", "transactional.id.expiration.ms"}
"""These are stored too, because a missing one would equal an old member's default, and differ from its pinned value."""
_DIGEST_ITERATIONS: Final = 20_000
_DIGEST_BYTES: Final = 3


def shared_settings(config: BrokerConfig, *, salt: str) -> dict[str, str]:
    """Return the values to store in the cluster state. Defaults are omitted, because the state is written often."""
    listeners = sorted(f"{each.name}:{each.protocol.value}" for each in config.client_listeners)
    shared = {"listeners": ",".join(listeners)}
    if config.has_http:
        shared["http.port"] = "set"
    for key in BROKER_CONFIG_KEYS:
        if key.name in _OWN or key.name.startswith(_OWN_PREFIXES):
            continue
        value = getattr(config, key.attribute)
        if value == key.default and key.name not in _ALWAYS_STORED | _OTHER_DEFAULT_IN_RELEASE_1:
            continue
        text = format_config_value(value)
        if key.name.endswith(_PRESENCE_SUFFIXES):
            text = "set"
        elif key.type is ConfigType.PASSWORD or key.name in _CONFIDENTIAL:
            digest = hashlib.pbkdf2_hmac(
                "sha256", text.encode(errors="replace"), salt.encode(), _DIGEST_ITERATIONS, _DIGEST_BYTES
            )
            text = DIGEST_PREFIX + digest.hex()
        shared[key.name] = text
    return shared
