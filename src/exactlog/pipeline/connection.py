"""How the pipeline reaches a broker. Every client of the driver and of the workers is built here."""

import re
from collections.abc import Mapping
from typing import Final

from msgspec import Struct
from msgspec.structs import force_setattr, replace

from exactlog.client.adapters import bootstrap_addresses, connect
from exactlog.client.ports import Client, ClientSettings
from exactlog.client.wire.cluster import Cluster
from exactlog.core.model.errors import ConfigError
from exactlog.core.security.client_properties import ClientProperties
from exactlog.pipeline.errors import InvalidOptionError

KAFKA_PREFIX: Final = "kafka."
"""Spark's prefix for the options that configure a Kafka client."""

TIMEOUT_PROPERTY: Final = "default.api.timeout.ms"
"""The Java client's name for the time limit of one operation, including its retries."""

_CLIENT_PREFIXES: Final = (
    "kafka.security.",
    "kafka.ssl.",
    "kafka.sasl.",
    "kafka.https.",
    "kafka.enable.ssl.",
    KAFKA_PREFIX + TIMEOUT_PROPERTY,
)
_PROPERTY_NAME: Final = re.compile(r"(?<![\w.])(?=(?:security|sasl|ssl|https|enable)\.\w)")
_SCHEME: Final = "kafka://"


class _HiddenPairs(tuple[tuple[str, str], ...]):
    """Properties that no `repr` of a job's options shows, because they can hold a password."""

    __slots__ = ()

    def __repr__(self) -> str:
        return "(...)"


class Connection(Struct, frozen=True):
    """A broker's address and the client properties needed to reach it. Spark pickles it for the workers.

    Attributes:
        bootstrap: comma-separated `host:port` addresses. A leading `kafka://` is removed.
        properties: the security properties and `TIMEOUT_PROPERTY`, as (name, value) pairs without the prefix `kafka.`.
    """

    bootstrap: str
    properties: tuple[tuple[str, str], ...] = ()

    def __post_init__(self) -> None:
        force_setattr(self, "bootstrap", _addresses(self.bootstrap, "bootstrap"))

    @classmethod
    def of(cls, properties: Mapping[str, str]) -> Connection:
        """Build the `bootstrap` argument of a job from librdkafka's properties, including `bootstrap.servers`.

        Raises:
            InvalidOptionError: a property is missing, unsupported or invalid.
        """
        others = dict(properties)
        bootstrap = others.pop("bootstrap.servers", None)
        if not bootstrap:
            raise InvalidOptionError("the property bootstrap.servers is missing")
        checked = cls(bootstrap, tuple(others.items())).settings(ClientSettings()).properties
        timeout = {name: text for name, text in others.items() if name == TIMEOUT_PROPERTY}
        return cls(bootstrap, _HiddenPairs(sorted({**checked, **timeout}.items())))

    @property
    def url(self) -> str:
        return _SCHEME + self.bootstrap

    def settings(self, base: ClientSettings) -> ClientSettings:
        """Return the settings for a client of this broker.

        Raises:
            InvalidOptionError: the timeout is malformed, or a property is unsupported or invalid.
        """
        security = dict(self.properties)
        if (timeout := security.pop(TIMEOUT_PROPERTY, None)) is not None:
            if not re.fullmatch(r"[1-9][0-9]{0,11}", timeout):
                raise InvalidOptionError(
                    f"{KAFKA_PREFIX}{TIMEOUT_PROPERTY} must be a positive integer, not {timeout!r}"
                )
            base = replace(base, deadline_ms=int(timeout))
        try:
            return replace(base, properties=ClientProperties(security))
        except ConfigError as error:
            message, hint = (_PROPERTY_NAME.sub(KAFKA_PREFIX, text) for text in (str(error), error.hint))
            raise InvalidOptionError(message, hint=hint) from None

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


def connection_to(bootstrap: str | Connection, *, argument: str = "bootstrap") -> Connection:
    """Convert the argument of a job that names a broker. Raises `InvalidOptionError` for another type."""
    return bootstrap if isinstance(bootstrap, Connection) else Connection(_addresses(bootstrap, argument))


def _addresses(value: object, argument: str) -> str:
    if not isinstance(value, str):
        raise InvalidOptionError(
            f'{argument} must be a str such as "HOST:PORT,HOST:PORT", not {type(value).__name__}',
            hint="To add a client's properties, pass Connection.of(properties).",
        )
    return value.removeprefix(_SCHEME)


def split_client_options(options: Mapping[str, str]) -> tuple[tuple[tuple[str, str], ...], dict[str, str]]:
    """Separate the client's options from the others, and return them as `Connection.properties`.

    Raises:
        InvalidOptionError: the client cannot apply one of them.
    """
    own = {name for name in options if name.lower().startswith(_CLIENT_PREFIXES)}
    properties = _HiddenPairs(sorted((name.lower().removeprefix(KAFKA_PREFIX), options[name]) for name in own))
    Connection("", properties).settings(ClientSettings())
    return properties, {name: value for name, value in options.items() if name not in own}
