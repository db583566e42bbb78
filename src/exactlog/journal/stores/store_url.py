"""Parses store URLs.

    memory:                                      in this process only
    sqlite:journals.db                           a file relative to the working directory
    sqlite:///journals.db                        the same
    sqlite:////var/lib/journals.db               an absolute path
    cassandra://host[:port][,host[:port]...]/keyspace[?option=value&...]

The Cassandra options are `local_dc`, `replication_factor`, `user` and `password` (see `CassandraLocation`).
"""

from typing import Final
from urllib.parse import parse_qsl, unquote

from exactlog.core.journal.rows import SEGMENT_SIZE_DEFAULT
from exactlog.journal.store_ports import JournalStore
from exactlog.journal.stores.cassandra_location import CassandraLocation
from exactlog.journal.stores.errors import StoreUrlError
from exactlog.journal.stores.memory_store import MemoryJournalStore
from exactlog.journal.stores.sqlite_store import SqliteJournalStore

_HINT: Final = "for example memory:, sqlite:journals.db or cassandra://127.0.0.1:9042/journal"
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
        DriverMissingError: cassandra-driver is not installed.
    """
    scheme, colon, rest = url.partition(":")
    match scheme if colon else "":
        case "memory":
            if rest:
                raise StoreUrlError(f"invalid store URL {url!r}: nothing may follow memory:", hint=_HINT)
            return MemoryJournalStore(segment_size=segment_size)
        case "sqlite":
            return SqliteJournalStore(_sqlite_path(url, rest), segment_size=segment_size)
        case "cassandra":
            location = cassandra_place(url)
            from exactlog.journal.stores.cassandra_store import CassandraJournalStore  # noqa: PLC0415  optional dependency

            return CassandraJournalStore(location, segment_size=segment_size)
        case _:
            raise StoreUrlError(f"unknown store URL scheme {scheme + colon!r}", hint=_HINT)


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
        options = dict(parse_qsl(query, strict_parsing=True)) if query else {}
        if unknown := options.keys() - {"local_dc", "replication_factor", "user", "password"}:
            raise StoreUrlError(f"{shown!r}: no such option: {', '.join(sorted(unknown))}", hint=_HINT)
        return CassandraLocation(
            contact_points=tuple(_contact_point(host) for host in hosts.split(",")),
            keyspace=unquote(keyspace),
            local_dc=options.get("local_dc"),
            replication_factor=int(options.get("replication_factor", "1")),
            user=options.get("user"),
            password=options.get("password"),
        )
    except ValueError as error:
        raise StoreUrlError(f"{shown!r}: {error}", hint=_HINT) from None


def _contact_point(host: str) -> tuple[str, int]:
    name, colon, port = host.rpartition(":")
    if not colon or host.endswith("]"):  # an IPv6 address is in brackets
        name, port = host, str(_CASSANDRA_PORT)
    name = name.removeprefix("[").removesuffix("]")
    if not (name and port.isascii() and port.isdecimal() and 0 < int(port) <= _PORT_MAX):
        raise ValueError(f"{host!r} is not a valid HOST or HOST:PORT")
    return name, int(port)


def _sqlite_path(url: str, rest: str) -> str:
    path = rest
    if rest.startswith("//"):
        host, slash, path = rest.removeprefix("//").partition("/")
        if host or not slash:
            raise StoreUrlError(
                f"the store URL {url!r} has a host, but a SQLite file must be local", hint="sqlite:///journals.db"
            )
    if not path or path == "/":
        raise StoreUrlError(f"the store URL {url!r} has no file name", hint="sqlite:///journals.db")
    return path
