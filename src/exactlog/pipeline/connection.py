"""How the pipeline reaches a broker. Every client of the driver and of the workers is built here."""

import re
from collections.abc import Mapping
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from exactlog.client.adapters import bootstrap_addresses, connect
from exactlog.client.ports import Client, ClientSettings
from exactlog.client.wire.cluster import Cluster
from exactlog.pipeline.errors import InvalidOptionError

KAFKA_PREFIX: Final = "kafka."
"""Spark's prefix for the options that configure a Kafka client."""

TIMEOUT_PROPERTY: Final = "default.api.timeout.ms"
"""The Java client's name for the time limit of one operation, including its retries."""

_CLIENT_PREFIXES: Final = ("kafka.security.", "kafka.ssl.", "kafka.sasl.", KAFKA_PREFIX + TIMEOUT_PROPERTY)
_SCHEME: Final = "kafka://"


class Connection(Struct, frozen=True):
    """A broker's address and the client properties needed to reach it. Spark pickles it for the workers.

    Attributes:
        bootstrap: comma-separated `host:port` addresses.
        properties: the security properties and `TIMEOUT_PROPERTY`, as (name, value) pairs without the prefix `kafka.`.
    """

    bootstrap: str
    properties: tuple[tuple[str, str], ...] = ()

    @property
    def url(self) -> str:
        return _SCHEME + self.bootstrap

    def settings(self, base: ClientSettings) -> ClientSettings:
        """Return the settings for a client of this broker.

        Raises:
            InvalidOptionError: the timeout is malformed, or a property asks for security that the client lacks.
        """
        security = dict(self.properties)
        if (timeout := security.pop(TIMEOUT_PROPERTY, None)) is not None:
            if not re.fullmatch(r"[1-9][0-9]{0,11}", timeout):
                raise InvalidOptionError(
                    f"{KAFKA_PREFIX}{TIMEOUT_PROPERTY} must be a positive integer, not {timeout!r}"
                )
            base = replace(base, deadline_ms=int(timeout))
        for name, value in security.items():
            if (name, value.upper()) != ("security.protocol", "PLAINTEXT"):
                raise InvalidOptionError(
                    f"{KAFKA_PREFIX}{name} is not supported: exactlog's Spark source connects without TLS or SASL",
                    hint="Use a PLAINTEXT listener, or Spark's own Kafka source.",
                )
        return base

    def client(self, base: ClientSettings) -> Client:
        """Create a client without connecting. Raises `ClientUrlError` for a malformed address."""
        return connect(self.url, self.settings(base))

    def cluster(self, base: ClientSettings) -> Cluster:
        """Create the connection pool of a reader that sends its own Fetch requests."""
        return Cluster(bootstrap_addresses(self.url), self.settings(base))

    def options(self) -> dict[str, str]:
        """Return the options of a read or write that reach this broker."""
        return {"bootstrap": self.bootstrap, **self.kafka_options()}

    def kafka_options(self) -> dict[str, str]:
        """Return the properties as `kafka.`-prefixed options."""
        return {KAFKA_PREFIX + name: value for name, value in self.properties}

    def __repr__(self) -> str:
        """Omit the properties, because they can hold a password."""
        return f"Connection({self.bootstrap!r})"


def connection_to(bootstrap: str | Connection) -> Connection:
    """Convert the `bootstrap` argument of a job."""
    return bootstrap if isinstance(bootstrap, Connection) else Connection(bootstrap.removeprefix(_SCHEME))


def split_client_options(options: Mapping[str, str]) -> tuple[tuple[tuple[str, str], ...], dict[str, str]]:
    """Separate the client's options from the others, and return them as `Connection.properties`.

    Raises:
        InvalidOptionError: the client cannot apply one of them.
    """
    own = {name for name in options if name.lower().startswith(_CLIENT_PREFIXES)}
    properties = tuple(sorted((name.lower().removeprefix(KAFKA_PREFIX), options[name]) for name in own))
    Connection("", properties).settings(ClientSettings())
    return properties, {name: value for name, value in options.items() if name not in own}
