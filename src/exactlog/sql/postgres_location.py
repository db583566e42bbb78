"""Parses `postgresql://` URLs. No message quotes a part that may be a password, as libpq's own parser would."""

import math
import re
from collections.abc import Mapping
from typing import Final
from urllib.parse import unquote

from msgspec import Struct

from exactlog.sql.errors import StoreUrlError

POSTGRES_SCHEMES: Final = ("postgresql", "postgres")
SCHEMA_DEFAULT: Final = "exactlog"
REQUEST_TIMEOUT_S: Final = 30.0

_HINT: Final = "write postgresql://USER@HOST:PORT/DATABASE, and percent-encode @ / ? # & % in a password (@ is %40)"
_URL: Final = re.compile(r"[a-z]+://(?:([^/?]*)@)?([^/?@#\s]*)(?:/([^/?@#\n\r]*))?(?:\?([^@\n\r]*))?")
_HOST: Final = re.compile(r"(?:\[([^\]]+)\]|([^:\[\]]*))(?::([0-9]{1,5}))?")
_SCHEMA: Final = re.compile(r"(?!pg_)[a-z_][a-z0-9_]{0,62}")
_PORT_MAX: Final = 65_535
_TIMEOUT_S_MAX: Final = 86_400


class PostgresLocation(Struct, frozen=True, kw_only=True):
    """A schema in a PostgreSQL database. Its `str` and `repr` have no password.

    Attributes:
        parameters: libpq's connection parameters. It takes the missing ones from the `PG*` variables.
        schema: the schema that holds the store's tables.
        request_timeout_s: how long one read or transaction may take.
    """

    parameters: Mapping[str, str]
    schema: str = SCHEMA_DEFAULT
    request_timeout_s: float = REQUEST_TIMEOUT_S

    def __repr__(self) -> str:
        user, hosts, ports, database = (self.parameters.get(name, "") for name in ("user", "host", "port", "dbname"))
        address = f"{user and f'{user}@'}{hosts}{ports and f':{ports}'}"
        return f"postgresql://{address}/{database}" + (
            "" if self.schema == SCHEMA_DEFAULT else f"?schema={self.schema}"
        )


def postgres_location(url: str) -> PostgresLocation:
    """Parse a URL. Its options are `schema`, `request_timeout` and libpq's parameters. Raises `StoreUrlError`."""
    found = _URL.fullmatch(url)
    if found is None or "%00" in url or "\0" in url:
        raise _invalid("it is malformed")
    login, addresses, database, query = found.groups(default="")
    user, _, password = login.partition(":")
    hosts, ports = zip(*map(_host_and_port, addresses.split(",")), strict=True)
    given = {"user": user, "password": password, "host": ",".join(hosts), "port": ",".join(ports), "dbname": database}
    given = {name: value for name, value in given.items() if value.strip(",") or (value and name == "password")}
    for option in filter(None, query.split("&")):
        name, _, value = option.partition("=")
        if not value:  # an empty `sslmode=`, as from an unset shell variable, must not select the default
            raise _invalid("an option is not of the form name=value")
        given[name] = value
    try:
        parameters = {name: unquote(value, errors="strict") for name, value in given.items()}
    except UnicodeDecodeError:
        raise _invalid("a percent-encoded value is not UTF-8") from None
    if "dbname" not in parameters and "service" not in parameters:
        raise _invalid("it names no database")
    schema = parameters.pop("schema", SCHEMA_DEFAULT)
    if not _SCHEMA.fullmatch(schema):
        raise _invalid("a schema name has up to 63 lower-case letters, digits and _, and does not start with pg_")
    timeout_s = _timeout_s(parameters.pop("request_timeout", str(REQUEST_TIMEOUT_S)))
    return PostgresLocation(parameters=parameters, schema=schema, request_timeout_s=timeout_s)


def _host_and_port(address: str) -> tuple[str, str]:
    found = _HOST.fullmatch(address)
    if found is None or (found[3] and not 0 < int(found[3]) <= _PORT_MAX):
        raise _invalid(f"an address is not HOST or HOST:PORT, with a port from 1 to {_PORT_MAX}")
    return found[1] or found[2], found[3] or ""


def _timeout_s(text: str) -> float:
    seconds = float(text) if re.fullmatch(r"[0-9]+(\.[0-9]+)?", text) else math.nan
    if not 0 < seconds <= _TIMEOUT_S_MAX:
        raise _invalid(f"request_timeout must be a number of seconds above 0 and up to {_TIMEOUT_S_MAX}")
    return seconds


def _invalid(reason: str) -> StoreUrlError:
    return StoreUrlError(f"invalid PostgreSQL URL: {reason}", hint=_HINT)
