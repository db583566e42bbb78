"""Creates a client from a URL."""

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


class ClientUrlError(ExactlogError):
    """The URL is malformed or has an unsupported scheme."""

    code = "invalid-url"


def connect(url: str, settings: ClientSettings | None = None) -> Client:
    """Return a client for a cluster. Use it as an async context manager.

    `kafka://host:port` is any Kafka-compatible broker. Separate several brokers of one cluster with commas. The client
    connects on its first operation.

    Raises:
        ClientUrlError: the URL is malformed, has an unsupported scheme, or contradicts `bootstrap.servers`.
    """
    scheme, separator, _ = url.partition(":")
    if separator and scheme in _UNSUPPORTED_SCHEMES:
        raise ClientUrlError(f"{url}: the client does not support {scheme} URLs", hint="use kafka://HOST:PORT")
    if scheme != "kafka" or "://" not in url:
        raise ClientUrlError(
            f"{url}: not a broker URL", hint="write kafka://HOST:PORT, for example kafka://127.0.0.1:9092"
        )
    addresses, settings = bootstrap_addresses(url), settings or ClientSettings()
    servers = settings.properties.get("bootstrap.servers")
    if servers and set(addresses).isdisjoint(bootstrap_addresses(servers)):
        raise ClientUrlError(f"{url}: the property bootstrap.servers is {servers}", hint="remove the property")
    return WireClient(addresses, with_absolute_files(settings))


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


def bootstrap_addresses(url: str) -> tuple[Address, ...]:
    """Parse the addresses of a `kafka:` URL. Raise `ClientUrlError` if it is malformed."""
    location = url.removeprefix("kafka://").rstrip("/")
    return tuple(_address(url, part.strip()) for part in location.split(","))


def _address(url: str, location: str) -> Address:
    try:
        parts = urlsplit(f"//{location}")
        port = parts.port or _DEFAULT_PORT
    except ValueError as error:
        raise ClientUrlError(f"{url}: {error}", hint="write kafka://HOST:PORT[,HOST:PORT...]") from error
    if not parts.hostname or parts != SplitResult("", parts.netloc, "", "", "") or parts.username is not None:
        raise ClientUrlError(f"{url}: {location!r} is not HOST:PORT", hint="write kafka://HOST:PORT[,HOST:PORT...]")
    return Address(parts.hostname, port)
