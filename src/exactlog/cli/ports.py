"""Finds other programs on a broker's ports, without connecting to them."""

import errno
import socket
import sys
from collections.abc import Iterator
from typing import Final

from exactlog.core.config.broker_configs import BrokerConfig

_LOOPBACK: Final = ("127.0.0.1", "::1")
_WILDCARDS: Final = ("0.0.0.0", "::")  # noqa: S104  probed, and never listened on
_LOCAL_HOSTS: Final = frozenset({"localhost", "", *_LOOPBACK, *_WILDCARDS})


def is_taken(host: str, port: int) -> bool:
    """Return whether a listener prevents binding to this IP address and port."""
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    try:
        with socket.socket(family) as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)  # ignores closed connections
            probe.bind((host, port))
    except OSError as error:  # another error means, for example, that the machine has no IPv6
        return error.errno == errno.EADDRINUSE
    return False


def shared_port_warnings(config: BrokerConfig) -> Iterator[str]:
    """Yield a warning for each port on which a client may reach another program. Call this before the broker binds.

    Binding does not always reveal one. `localhost` is two addresses, and macOS lets 127.0.0.1 shadow a listener on all
    addresses, such as a port that Docker publishes.
    """
    addresses = [(listener.host, listener.port) for listener in config.client_listeners]
    addresses.append((config.http_host, config.http_port))
    for host, port in addresses:
        taken = [other for other in _overlapping(host) if port > 0 and is_taken(other, port)]
        if taken:
            yield (
                f"warning: another program listens on port {port} at {taken[0]}, so clients may reach the wrong one; "
                "stop it, or choose another port"
            )


def _overlapping(host: str) -> Iterator[str]:
    if host in _LOCAL_HOSTS:
        yield from _LOOPBACK
    if sys.platform != "linux":  # Linux rejects this overlap, and its probe would also find unrelated addresses
        yield from _WILDCARDS
