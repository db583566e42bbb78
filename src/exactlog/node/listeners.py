"""Opens the listeners of a broker, and puts TLS and SASL in front of their connections.

A broker with only plaintext listeners imports neither.
"""

import asyncio
import ipaddress
import logging
from collections.abc import Callable, Iterator
from typing import Final
from urllib.parse import urlsplit

from msgspec.structs import replace

from exactlog.broker.security.access import AccessControl
from exactlog.broker.timers import Timers
from exactlog.core.config.broker_configs import BrokerConfig
from exactlog.core.config.listeners import Listener, SecurityProtocol
from exactlog.core.model.authorization import ANONYMOUS
from exactlog.core.model.metrics import Registry
from exactlog.core.security.acl_warnings import acl_warnings
from exactlog.network.connection import Connection
from exactlog.network.server import TcpServer, bind

_logger = logging.getLogger(__name__)

_ACL_WARNINGS_MAX: Final = 20


def check_certificates(config: BrokerConfig) -> None:
    """Raise `ConfigError` if TLS is used and its files cannot be loaded."""
    if uses_tls(config):
        from exactlog.network.tls import Certificates  # noqa: PLC0415

        Certificates(config, config.ssl_client_auth)


def watch_signing_keys(config: BrokerConfig, access: AccessControl, timers: Timers, metrics: Registry) -> None:
    """If tokens are accepted, keep their keys current in the background."""
    if access.tokens is not None:
        access.tokens.keys.refresh_regularly(timers, config.sasl_oauthbearer_jwks_endpoint_refresh_ms)
        metrics.gauge("exactlog_oauth_signing_keys", "Keys that can verify a token.", read=access.tokens.keys.count)


def uses_tls(config: BrokerConfig) -> bool:
    """Return whether a listener or HTTP uses TLS."""
    return config.http_protocol.has_tls or any(listener.protocol.has_tls for listener in config.client_listeners)


def _authenticates(protocol: SecurityProtocol, config: BrokerConfig) -> bool:
    return protocol.has_sasl or (protocol.has_tls and config.ssl_client_auth == "required")


async def open_listeners(
    listeners: list[Listener], server: TcpServer, config: BrokerConfig, access: AccessControl
) -> None:
    """Serve each listener. Its entry in the list gets the bound address before a client can connect to it.

    Raises:
        ConfigError: a certificate cannot be loaded.
        ListenError: an address cannot be bound.
    """
    preparers = [_preparer(listener, server, config, access) for listener in listeners]
    for index, prepare in enumerate(preparers):
        listening = await bind(listeners[index].host, listeners[index].port)
        host, port = listening.getsockname()[:2]
        listeners[index] = replace(listeners[index], host=host, port=port)
        await server.serve(listening, prepare)
    for notice in security_notices(listeners, config, access):
        _logger.warning("%s", notice)


def _preparer(
    listener: Listener, server: TcpServer, config: BrokerConfig, access: AccessControl
) -> Callable[[Connection], asyncio.BaseProtocol]:
    """Return the function that sets up a new connection and returns the protocol of its socket."""
    name, protocol = listener.name, listener.protocol

    def prepare_plaintext(connection: Connection) -> asyncio.BaseProtocol:
        connection.listener = name
        return connection

    if protocol is SecurityProtocol.PLAINTEXT:
        return prepare_plaintext

    from exactlog.broker.security.sasl_login import SaslLogin, login_bytes_max  # noqa: PLC0415
    from exactlog.network.tls import Certificates, TlsLayer  # noqa: PLC0415

    client_auth = "none" if protocol.has_sasl else config.ssl_client_auth
    certificates = Certificates(config, client_auth) if protocol.has_tls else None

    def prepare(connection: Connection) -> asyncio.BaseProtocol:
        connection.listener = name
        connection.require_login(
            SaslLogin(config, access, server) if protocol.has_sasl else None,
            timeout_ms=config.connection_authentication_timeout_ms,
            frame_bytes_max=login_bytes_max(config),
        )
        if certificates is None:
            return connection

        def accept_certificate(principal: str) -> None:
            if principal != ANONYMOUS:
                access.audit.login(principal, connection.peer.host, name, "certificate")
            connection.authenticate(principal)

        return TlsLayer(
            connection,
            certificates.context(),
            on_established=(lambda _: None) if protocol.has_sasl else accept_certificate,
            on_failed=lambda host, reason: access.audit.failed_login(host, name, reason),
        )

    return prepare


def is_loopback_host(host: str) -> bool:
    """Return whether a host name or address can be reached only from this machine."""
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


def security_notices(listeners: list[Listener], config: BrokerConfig, access: AccessControl) -> list[str]:
    """List what an operator may have overlooked in the security settings."""
    opened = {listener.name for listener in listeners}
    notices = [
        f"listener {entry} is skipped, because exactlog has no controllers"
        for entry in config.listeners
        if entry.partition(":")[0].upper() not in opened
    ]
    protocols = {listener.protocol for listener in listeners}
    for listener in listeners:
        protocol = listener.protocol
        if listener.name != protocol.value and listener.name in SecurityProtocol.__members__:
            notices.append(f"listener {listener.name} uses {protocol}, because of listener.security.protocol.map")
        if is_loopback_host(listener.host):
            continue
        if not _authenticates(protocol, config):
            notices.append(
                f"NO AUTHENTICATION on {listener}: anyone who can reach this address {_anonymous_power(config)}; "
                "listen on 127.0.0.1, or use a SASL_SSL listener with `exactlog user add`; see docs/security.md"
            )
        elif not protocol.has_tls:
            notices.append(f"NO ENCRYPTION on {listener}: records and PLAIN passwords can be read on the network")
    notices += _http_notices(config, protocols) if config.has_http else []
    notices += _token_notices(config, protocols) if config.has_tokens else []
    if config.ssl_client_auth != "none" and SecurityProtocol.SSL not in {*protocols, config.http_protocol}:
        notices.append("ssl.client.auth has no effect, because no listener has the protocol SSL")
    if access.state.users and not any(protocol.has_sasl for protocol in (*protocols, config.http_protocol)):
        notices.append(f"{len(access.state.users)} stored users are NOT USED, because no listener requires SASL")
    if access.state.acls and not config.acl_enabled:
        notices.append(f"{len(access.state.acls)} stored ACLs are NOT ENFORCED, because acl.enabled is false")
    if config.acl_enabled and not (
        config.super_principals or access.state.acls or config.allow_everyone_if_no_acl_found
    ):
        notices.append("every request is denied, because there are no ACLs and super.users is empty")
    notices += [f"check the stored ACLs: {each!r}" for each in acl_warnings(access.state.acls)[:_ACL_WARNINGS_MAX]]
    return notices


def _http_notices(config: BrokerConfig, kafka_protocols: set[SecurityProtocol]) -> Iterator[str]:
    is_open = not (config.http_token or _authenticates(config.http_protocol, config))
    if is_open and any(_authenticates(protocol, config) for protocol in kafka_protocols):
        yield (
            f"NO AUTHENTICATION on HTTP, because http.security.protocol is {config.http_protocol}: anyone who can "
            f"reach it, also through a proxy, {_anonymous_power(config)}; behind a proxy that ends TLS, "
            "use SASL_PLAINTEXT"
        )
    elif is_open and config.http_allowed_hosts:
        yield f"NO AUTHENTICATION on HTTP: with http.allowed.hosts, anyone who can reach it {_anonymous_power(config)}"
    elif is_open and (config.http_root or config.http_cors_origins):
        visitors = "anyone whom the proxy admits" if config.http_root else "every page of http.cors.origins"
        yield f"NO AUTHENTICATION on HTTP: {visitors} {_anonymous_power(config)}; set up users or http.token"
    if not config.http_protocol.has_tls and not is_loopback_host(config.http_host):
        yield f"NO ENCRYPTION on http://{config.http_host}: records and passwords can be read on the network"


def _token_notices(config: BrokerConfig, kafka_protocols: set[SecurityProtocol]) -> Iterator[str]:
    if not any(protocol.has_sasl for protocol in (*kafka_protocols, config.http_protocol)):
        yield "OAUTHBEARER is NOT USED, because no listener requires SASL"
    keys = urlsplit(config.sasl_oauthbearer_jwks_endpoint_url)
    if keys.scheme == "http" and not is_loopback_host(keys.hostname or ""):
        yield f"NO ENCRYPTION on {keys.geturl()}: anyone who can alter that traffic can log in as any user"


def _anonymous_power(config: BrokerConfig) -> str:
    return "acts as User:ANONYMOUS" if config.acl_enabled else "can read, write and delete all data"
