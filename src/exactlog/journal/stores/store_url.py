"""Parses store URLs.

    memory:                                      in this process only
    sqlite:journals.db                           a file relative to the working directory
    sqlite:///journals.db                        the same
    sqlite:////var/lib/journals.db               an absolute path
    postgresql://[user[:password]@]host[:port]/database[?option=value&...]
    cassandra://host[:port][,host[:port]...]/keyspace[?option=value&...]

The PostgreSQL options are in `sql/postgres_location.py`. The Cassandra options are `local_dc`, `replication_factor`,
`user`, `password`, and `tls=true` with the client's `ssl.*` properties (see `CassandraLocation`).
"""

import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final
from urllib.parse import parse_qsl, unquote

from exactlog.core.journal.rows import SEGMENT_SIZE_DEFAULT
from exactlog.core.model.errors import ConfigError
from exactlog.journal.store_ports import JournalStore
from exactlog.journal.stores.cassandra_location import CassandraLocation
from exactlog.journal.stores.errors import StoreUrlError
from exactlog.journal.stores.memory_store import MemoryJournalStore
from exactlog.journal.stores.sqlite_store import SqliteJournalStore
from exactlog.sql.locations import sqlite_path
from exactlog.sql.postgres_location import POSTGRES_SCHEMES, postgres_location

_HINT: Final = "for example memory:, sqlite:journals.db, postgresql://USER@HOST/DATABASE or cassandra://HOST/KEYSPACE"
_CASSANDRA_PORT: Final = 9042
_PORT_MAX: Final = 65_535


def journal_store(url: str, *, segment_size: int = SEGMENT_SIZE_DEFAULT) -> JournalStore:
    """Create the store for a URL. Enter its context to open it.

    Args:
        url: the store's URL.
        segment_size: the segment size for new journals.

    Raises:
        StoreUrlError: the URL is malformed or has an unknown scheme.
        JournalInputError: the segment size is out of range.
        DriverMissingError: the database driver is not installed.
    """
    scheme, colon, rest = url.partition(":")
    match scheme if colon else "":
        case "memory":
            if rest:
                raise StoreUrlError(f"invalid store URL {url!r}: nothing may follow memory:", hint=_HINT)
            return MemoryJournalStore(segment_size=segment_size)
        case "sqlite":
            return SqliteJournalStore(sqlite_path(url, rest), segment_size=segment_size)
        case "cassandra":
            location = cassandra_place(url)
            from exactlog.journal.stores.cassandra_store import CassandraJournalStore  # noqa: PLC0415  optional dependency

            return CassandraJournalStore(location, segment_size=segment_size)
        case name if name in POSTGRES_SCHEMES:
            database = postgres_location(url)
            from exactlog.journal.stores.postgres_store import PostgresJournalStore  # noqa: PLC0415  optional dependency

            return PostgresJournalStore(database, segment_size=segment_size)
        case _ if re.fullmatch(r"[\w+./-]*", scheme):
            raise StoreUrlError(f"unknown store URL scheme {scheme + colon!r}", hint=_HINT)
        case _:  # such as a connection string with a password
            raise StoreUrlError("the store URL does not start with a scheme", hint=_HINT)


@asynccontextmanager
async def opened_store(store: str | JournalStore) -> AsyncIterator[JournalStore]:
    """Open the store of a URL for the block. A store object is used as it is, and stays open."""
    if not isinstance(store, str):
        yield store
        return
    async with journal_store(store) as opened:
        yield opened


def redacted_url(url: str) -> str:
    """Return a valid store URL without its password and options, for messages."""
    return re.sub(r"(://[^/:]*):[^/]*@", r"\1@", url.partition("?")[0], count=1)


def cassandra_place(url: str) -> CassandraLocation:
    """Parse a `cassandra://` URL. Raises `StoreUrlError`."""
    shown, _, query = url.partition("?")  # the options may hold a password, so messages omit them
    address = shown.removeprefix("cassandra:")
    hosts, slash, keyspace = address.removeprefix("//").partition("/")
    if "@" in hosts:
        raise StoreUrlError(
            "a store URL must not have a user before the host",
            hint="write cassandra://HOST/KEYSPACE?user=USER&password=PASSWORD",
        )
    if not (address.startswith("//") and hosts and slash and keyspace):
        raise StoreUrlError(f"the store URL {shown!r} needs a host and a keyspace", hint=_HINT)
    try:
        options = _options(query)
        tls = {name: options.pop(name) for name in list(options) if name.startswith(("ssl.", "enable.ssl."))}
        has_tls = options.get("tls") == "true"
        if not has_tls and (tls or options.get("tls", "false") != "false"):
            raise ValueError("tls must be true or false, and the ssl.* options need tls=true")
        if unknown := options.keys() - {"local_dc", "replication_factor", "user", "password", "tls"}:
            raise StoreUrlError(f"{shown!r}: no such option: {', '.join(sorted(unknown))}", hint=_HINT)
        return CassandraLocation(
            contact_points=tuple(_contact_point(host) for host in hosts.split(",")),
            keyspace=unquote(keyspace),
            local_dc=options.get("local_dc"),
            replication_factor=int(options.get("replication_factor", "1")),
            user=options.get("user"),
            password=options.get("password"),
            tls=tls if has_tls else None,
        )
    except ValueError as error:
        raise StoreUrlError(f"{shown!r}: {error}", hint=_HINT) from None
    except ConfigError as error:
        raise StoreUrlError(f"{shown!r}: {error}", hint=error.hint) from None


def _options(query: str) -> dict[str, str]:
    try:
        pairs = parse_qsl(query, keep_blank_values=True, strict_parsing=True) if query else []
    except ValueError:  # its message quotes the field, which may be part of a password
        raise ValueError("an option is not of the form name=value; write & in a value as %26") from None
    # An empty `tls=`, as from an unset shell variable, must not select plaintext.
    return {name: value for name, value in pairs if value or name == "tls"}


def _contact_point(host: str) -> tuple[str, int]:
    name, colon, port = host.rpartition(":")
    if not colon or host.endswith("]"):  # an IPv6 address is in brackets
        name, port = host, str(_CASSANDRA_PORT)
    name = name.removeprefix("[").removesuffix("]")
    if not (name and port.isascii() and port.isdecimal() and 0 < int(port) <= _PORT_MAX):
        raise ValueError(f"{host!r} is not a valid HOST or HOST:PORT")
    return name, int(port)
