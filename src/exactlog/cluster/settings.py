"""Checks a broker configuration for use in a cluster."""

import re
from typing import Final

from exactlog.cluster.protocol.state_store import EtcdLogin, parse_etcd_urls
from exactlog.cluster.protocol.tls import ClusterTls, load_cluster_tls
from exactlog.core.config.broker_configs import BrokerConfig, parse_host_port
from exactlog.core.config.listeners import ANY_ADDRESS
from exactlog.core.model.errors import ConfigError
from exactlog.node.listeners import is_loopback_host

_TLS_KEYS: Final = "cluster.tls.ca, cluster.tls.cert and cluster.tls.key"
_HTTP_URL: Final = re.compile(r"https?://(\[[0-9A-Fa-f:.]+\]|[A-Za-z0-9._-]+)(:[0-9]{1,5})?/?")


def check_cluster_config(config: BrokerConfig) -> None:
    """Reject settings that a cluster does not support.

    Raises:
        ConfigError: the message names the key.
    """
    for is_set, setting, reason in (
        (config.data_dir is None, "in.memory=true", "a member needs a data directory"),
        (config.flush_mode != "commit", f"flush.mode={config.flush_mode}", "a cluster syncs every commit"),
        (config.commit_engine != "journal", "commit.engine=files", "a cluster commits through its replication log"),
    ):
        if is_set:
            raise ConfigError(f"{setting} cannot be used with cluster.etcd: {reason}", hint="Remove that setting.")
    host, _ = listen_address(config)
    if not config.cluster_insecure:
        _check_is_protected(config, host)
    if config.cluster_advertised and parse_host_port(config.cluster_advertised) is None:
        raise ConfigError(f"cluster.advertised={config.cluster_advertised} is not of the form HOST:PORT")
    if config.http_advertised and not _HTTP_URL.fullmatch(config.http_advertised):
        raise ConfigError(
            f"http.advertised={config.http_advertised} is not a URL without a path",
            hint="Use a value like http://node1.example.com:8080.",
        )
    if config.has_http and config.http_host in ANY_ADDRESS and not config.http_advertised:
        raise ConfigError(
            f"a member with http.host={config.http_host} needs http.advertised, because followers redirect to it",
            hint="Set http.advertised=http://HOST:PORT.",
        )
    client_key, client_form = (
        ("advertised.listeners", "NAME://HOST:PORT") if config.listeners else ("advertised", "HOST:PORT")
    )
    for listening, advertised, key, form in (
        (host, config.cluster_advertised, "cluster.advertised", "HOST:PORT"),
        *((listener.host, listener.advertised, client_key, client_form) for listener in config.client_listeners),
    ):
        if listening in ANY_ADDRESS and not advertised:
            raise ConfigError(
                f"a member that listens on {listening} needs {key}, because others cannot connect to that address",
                hint=f"Set {key}={form}.",
            )


def _check_is_protected(config: BrokerConfig, listening: str) -> None:
    hint = "or, if only trusted machines can reach that address, set cluster.insecure=true."
    if cluster_tls(config) is None:
        if not is_loopback_host(listening):
            raise ConfigError(
                f"cluster.listen={config.cluster_listen} is not a loopback address, and links between members have no "
                "encryption or authentication",
                hint=f"Set {_TLS_KEYS}; {hint}",
            )
    elif config.cluster_etcd:
        for endpoint in parse_etcd_urls(config.cluster_etcd):
            if not endpoint.is_tls and not is_loopback_host(endpoint.host):
                raise ConfigError(
                    f"cluster.tls.* is set, but cluster.etcd reaches {endpoint.host} without TLS",
                    hint=f"Use an https:// URL; {hint}",
                )


def cluster_tls(config: BrokerConfig) -> ClusterTls | None:
    """Return the member's certificates, or None if it has none.

    Raises:
        ConfigError: they are incomplete or cannot be loaded.
    """
    return load_cluster_tls(config.cluster_tls_ca, config.cluster_tls_cert, config.cluster_tls_key, names=_TLS_KEYS)


def etcd_login(config: BrokerConfig) -> EtcdLogin | None:
    """Return the member's user for etcd, or None if it has none.

    Raises:
        ConfigError: only the user or only the password is set.
    """
    user, password = config.cluster_etcd_user, config.cluster_etcd_password
    if bool(user) != bool(password):
        raise ConfigError("a login to etcd needs both cluster.etcd.user and cluster.etcd.password")
    return EtcdLogin(user, password) if user else None


def advertised_http_url(config: BrokerConfig, listening_url: str | None) -> str:
    """Return the URL under which a member registers its HTTP server, or empty text if it has none."""
    return "" if listening_url is None else config.http_advertised.rstrip("/") or listening_url


def listen_address(config: BrokerConfig) -> tuple[str, int]:
    """Parse `cluster.listen`, in which port 0 is allowed.

    Raises:
        ConfigError: it is malformed.
    """
    text = config.cluster_listen
    is_any_port = text.endswith(":0")
    address = parse_host_port(f"{text[:-1]}1" if is_any_port else text)
    if address is None:
        raise ConfigError(
            f"cluster.listen={text} is not of the form HOST:PORT", hint="Use a value like 127.0.0.1:9093."
        )
    return (address[0], 0) if is_any_port else address


def print_address(host: str, port: int) -> str:
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
