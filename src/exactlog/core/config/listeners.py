"""Parses Kafka's `listeners`, `advertised.listeners` and `listener.security.protocol.map`."""

import re
from collections.abc import Sequence
from enum import StrEnum
from typing import Final

from msgspec import Struct

from exactlog.core.config.definition import InvalidConfig

ANY_ADDRESS: Final = frozenset({"0.0.0.0", "::"})  # noqa: S104  compared, not bound

_ENTRY: Final = re.compile(r"([\w-]+)://(?:\[([^\[\]\s]+)\]|([^\[\]:/\s]*)):([0-9]{1,5})", re.ASCII)
_MAP_KEY: Final = "listener.security.protocol.map"


class SecurityProtocol(StrEnum):
    """How a listener encrypts and authenticates its connections."""

    PLAINTEXT = "PLAINTEXT"
    SSL = "SSL"
    SASL_PLAINTEXT = "SASL_PLAINTEXT"
    SASL_SSL = "SASL_SSL"

    @property
    def has_tls(self) -> bool:
        return self.endswith("SSL")

    @property
    def has_sasl(self) -> bool:
        return self.startswith("SASL")


class Listener(Struct, frozen=True):
    """An address on which the broker serves Kafka clients.

    Attributes:
        advertised: None advertises the listening address, and port 0 the listening port.
    """

    name: str
    protocol: SecurityProtocol
    host: str
    port: int
    advertised: tuple[str, int] | None = None

    @property
    def advertised_address(self) -> tuple[str, int]:
        host, port = self.advertised or (self.host, self.port)
        return host, port or self.port

    def __str__(self) -> str:
        return f"{self.name}://{format_address(self.host, self.port)}"


def format_address(host: str, port: int) -> str:
    """Return `HOST:PORT`, or `[IPV6]:PORT`."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def parse_listeners(
    listeners: Sequence[str],
    *,
    advertised: Sequence[str],
    protocol_map: Sequence[str],
    controller_names: Sequence[str],
    default_host: str,
) -> tuple[Listener, ...] | InvalidConfig:
    """Return the listeners without those of controllers, or why the settings are invalid. Names ignore case."""
    protocols = {protocol.value: protocol for protocol in SecurityProtocol}
    for entry in protocol_map:
        name, _, protocol = (part.strip() for part in entry.upper().partition(":"))
        if protocol not in SecurityProtocol.__members__:
            return _invalid(_MAP_KEY, entry, f"Write NAME:PROTOCOL, with one of {', '.join(SecurityProtocol)}")
        protocols[name] = SecurityProtocol(protocol)
    skipped = {name.upper() for name in controller_names}
    bound = _addresses("listeners", listeners, skipped, default_host)
    if isinstance(bound, InvalidConfig):
        return bound
    public = _addresses("advertised.listeners", advertised, skipped, default_host)
    if isinstance(public, InvalidConfig):
        return public
    if not bound:
        return _invalid("listeners", ",".join(listeners), "Add a listener for clients")
    if unknown := sorted(bound.keys() - protocols.keys()):
        return _invalid("listeners", unknown[0], f"Give it a protocol: {_MAP_KEY}={unknown[0]}:SASL_SSL")
    for name, (host, _) in public.items():
        if name not in bound:
            return _invalid("advertised.listeners", name, f"Name one of the listeners: {', '.join(bound)}")
        if host in ANY_ADDRESS:
            return _invalid("advertised.listeners", name, "Give a host that clients can connect to")
    return tuple(Listener(name, protocols[name], *address, public.get(name)) for name, address in bound.items())


def _addresses(
    key: str, entries: Sequence[str], skipped: set[str], default_host: str
) -> dict[str, tuple[str, int]] | InvalidConfig:
    addresses: dict[str, tuple[str, int]] = {}
    for entry in entries:
        match = _ENTRY.fullmatch(entry)
        if match is None or int(match[4]) > 65_535:
            return _invalid(key, entry, "Write NAME://HOST:PORT, such as SASL_SSL://127.0.0.1:9094")
        name = match[1].upper()
        if name in addresses:
            return _invalid(key, entry, f"Give each listener its own name, and map the names in {_MAP_KEY}")
        if name not in skipped:
            addresses[name] = (match[2] or match[3] or default_host, int(match[4]))
    return addresses


def _invalid(key: str, value: str, hint: str) -> InvalidConfig:
    return InvalidConfig(f"Invalid value {value} for configuration {key}", (key,), hint)
