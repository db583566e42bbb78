"""The syntax of the addresses under which browsers reach HTTP: path prefixes and origins."""

import re
from typing import Final

from exactlog.core.config.definition import InvalidConfig

_PREFIX_LENGTH_MAX: Final = 256
_PREFIX: Final = re.compile(r"(/(?!\.\.?(/|$))[A-Za-z0-9._~-]+)*")
_ORIGIN: Final = re.compile(r"(https?)://([a-z0-9._-]+|\[[0-9a-f:.]+\])(?::([0-9]{1,5}))?/?")
_HOST_NAME: Final = re.compile(r"[a-z0-9._-]+")
_DEFAULT_PORTS: Final = {"http": "80", "https": "443"}

PREFIX_HINT: Final = "Use a path such as /kafka, of letters, digits and . _ ~ -"


def parse_path_prefix(text: str) -> str | None:
    """Return the prefix without a final slash, or None if it is invalid. A link can safely start with the result."""
    prefix = text.removesuffix("/")
    return prefix if len(prefix) <= _PREFIX_LENGTH_MAX and _PREFIX.fullmatch(prefix) else None


def parse_origin(text: str) -> str | None:
    """Return the origin as a browser writes it in the Origin header, or None if it is invalid."""
    match = _ORIGIN.fullmatch(text.lower())
    if match is None:
        return None
    scheme, host, port = match.groups()
    return f"{scheme}://{host}" + ("" if port in {None, _DEFAULT_PORTS[scheme]} else f":{port}")


def find_invalid_address(prefix: str, origins: tuple[str, ...], hosts: tuple[str, ...]) -> InvalidConfig | None:
    """Validate the values of `http.path.prefix`, `http.cors.origins` and `http.allowed.hosts`."""
    if parse_path_prefix(prefix) is None:
        key = "http.path.prefix"
        return InvalidConfig(f"Invalid value {prefix} for configuration {key}", (key,), PREFIX_HINT)
    for host in hosts:
        if not _HOST_NAME.fullmatch(host.lower()):
            key = "http.allowed.hosts"
            hint = "Name each host without a scheme, a port or a wildcard: exactlog,10.0.0.5"
            return InvalidConfig(f"Invalid value {host} for configuration {key}", (key,), hint)
    for origin in origins:
        if parse_origin(origin) is None:
            key = "http.cors.origins"
            hint = "Name each origin in full, without a path or a wildcard: https://app.example,http://localhost:5173"
            return InvalidConfig(f"Invalid value {origin} for configuration {key}", (key,), hint)
    return None
