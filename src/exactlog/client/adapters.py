"""Parses the addresses of brokers, and creates a client from them."""

import re
from typing import Final
from urllib.parse import SplitResult, urlsplit

from msgspec.structs import replace

from exactlog.client.ports import Client, ClientSettings
from exactlog.client.wire.addresses import Address
from exactlog.client.wire.client import WireClient
from exactlog.core.model.errors import ExactlogError
from exactlog.core.security.client_properties import ClientProperties
from exactlog.user_paths import user_path

_DEFAULT_PORT: Final = 9092
_UNSUPPORTED_SCHEMES: Final = {"embedded", "memory"}
_SCHEME: Final = "kafka://"
_HOST_AND_PORT: Final = re.compile(r"(\[[^\]]+\]|[^\s:/@]+):[0-9]+")
_FORMS: Final = "write HOST:PORT or kafka://HOST:PORT, such as 127.0.0.1:9092, with commas between several brokers"


class ClientUrlError(ExactlogError):
    """The URL is malformed or has an unsupported scheme."""

    code = "invalid-url"


def connect(url: str, settings: ClientSettings | None = None) -> Client:
    """Return a client for a cluster. Use it as an async context manager.

    `url` is `HOST:PORT` or `kafka://HOST:PORT` of any Kafka-compatible broker. Separate several brokers of one cluster
    with commas. The client connects on its first operation.

    Raises:
        TypeError: an argument has the wrong type.
        ClientUrlError: the URL is malformed, has an unsupported scheme, or contradicts `bootstrap.servers`.
    """
    _check_types(url, settings)
    addresses, settings = broker_addresses(url), settings or ClientSettings()
    servers = settings.properties.get("bootstrap.servers")
    if servers and set(addresses).isdisjoint(bootstrap_addresses(servers)):
        raise ClientUrlError(f"{url}: the property bootstrap.servers is {servers}", hint="remove the property")
    return WireClient(addresses, with_absolute_files(settings))


def _check_types(url: object, settings: object) -> None:
    if not isinstance(url, str):
        raise TypeError(f'url must be a str such as "HOST:PORT,HOST:PORT", not {type(url).__name__}')
    if settings and not isinstance(settings, ClientSettings):
        raise TypeError(f"settings must be a ClientSettings, not {type(settings).__name__}")


def with_absolute_files(settings: ClientSettings) -> ClientSettings:
    """Resolve the paths of the TLS files, which are read only when a client connects."""
    files = {
        name: str(user_path(path))
        for name, path in settings.properties.items()
        if name.endswith(".location") and path not in ("", "probe")
    }
    if not files:
        return settings
    return replace(settings, properties=ClientProperties({**settings.properties, **files}))


def names_brokers(url: str) -> bool:
    """Return whether a URL has the scheme `kafka://`, or is a list of `HOST:PORT`.

    The numeric port distinguishes an address from a directory or a mistyped scheme. So `kafka:9092` is a host named
    kafka, as in many compose files. The exception is `embedded:2024`, which is a directory.
    """
    if url.partition(":")[0] in _UNSUPPORTED_SCHEMES:
        return False
    return url.startswith(_SCHEME) or all(_HOST_AND_PORT.fullmatch(part.strip()) for part in url.split(","))


def broker_addresses(url: str) -> tuple[Address, ...]:
    """Parse a URL that must name running brokers. Raise `ClientUrlError` for any other."""
    scheme, separator, _ = url.partition(":")
    if separator and scheme in _UNSUPPORTED_SCHEMES:
        raise ClientUrlError(f"{url}: the client does not support {scheme} URLs", hint=_FORMS)
    if "://" in url and scheme != "kafka":
        raise ClientUrlError(f"{url}: not a broker URL, because its scheme is not kafka://", hint=_FORMS)
    if not names_brokers(url):
        raise ClientUrlError(f"{url}: not a broker URL, or an address with a port", hint=_FORMS)
    return bootstrap_addresses(url)


def bootstrap_addresses(url: str) -> tuple[Address, ...]:
    """Parse a list of addresses, in which `kafka://` and the ports are optional. Raise `ClientUrlError`."""
    location = url.removeprefix(_SCHEME).rstrip("/")
    return tuple(_address(url, part.strip()) for part in location.split(","))


def _address(url: str, location: str) -> Address:
    try:
        parts = urlsplit(f"//{location}")
        port = parts.port or _DEFAULT_PORT
    except ValueError as error:
        raise ClientUrlError(f"{url}: {error}", hint=_FORMS) from error
    if not parts.hostname or parts != SplitResult("", parts.netloc, "", "", "") or parts.username is not None:
        raise ClientUrlError(f"{url}: {location!r} is not HOST:PORT", hint=_FORMS)
    return Address(parts.hostname, port)
