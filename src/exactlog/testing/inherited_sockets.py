"""Closes the test brokers' sockets in a forked child, such as an application's `multiprocessing` worker.

Otherwise the child would keep a killed broker's connections open, and a restart would find its ports in use.
"""

import _socket
import os
from contextlib import suppress
from pathlib import Path

from exactlog.core.config.broker_configs import BrokerConfig

_ports_by_owner: dict[object, set[int]] = {}


def register(owner: object, config: BrokerConfig, *other_ports: int) -> None:
    """Record the ports of a running broker. `config` must have the ports that it has bound."""
    ports = {listener.port for listener in config.client_listeners}
    _ports_by_owner[owner] = {*ports, config.http_port, *other_ports} - {0}


def unregister(owner: object) -> None:
    """Forget the ports of a broker that has stopped."""
    _ports_by_owner.pop(owner, None)


def _close_in_child() -> None:
    ports = {port for owned in _ports_by_owner.values() for port in owned}
    _ports_by_owner.clear()
    if not ports:
        return
    default_timeout_s = _socket.getdefaulttimeout()
    _socket.setdefaulttimeout(None)  # with a timeout, inspecting a socket would make it non-blocking
    try:
        with Path(os.devnull).open("rb") as null:
            for path in Path("/dev/fd").iterdir():
                descriptor = int(path.name)
                if _local_tcp_port(descriptor) in ports:
                    # The number stays in use, because an inherited object may still close it.
                    os.dup2(null.fileno(), descriptor, inheritable=False)
    finally:
        _socket.setdefaulttimeout(default_timeout_s)


def _local_tcp_port(descriptor: int) -> int | None:
    with suppress(OSError):  # it is not a socket
        inherited = _socket.socket(fileno=descriptor)  # gevent's `socket.socket` would make it non-blocking
        try:
            if inherited.family in {_socket.AF_INET, _socket.AF_INET6} and inherited.type == _socket.SOCK_STREAM:
                return int(inherited.getsockname()[1])
        finally:
            inherited.detach()
    return None


os.register_at_fork(after_in_child=_close_in_child)
