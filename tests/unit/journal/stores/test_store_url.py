"""Parsing store URLs."""

from pathlib import Path

import pytest

from exactlog.core.journal.errors import JournalInputError
from exactlog.journal.stores.errors import StoreUrlError
from exactlog.journal.stores.memory_store import MemoryJournalStore
from exactlog.journal.stores.sqlite_store import SqliteJournalStore
from exactlog.journal.stores.store_url import cassandra_place, journal_store, redacted_url
from exactlog.sql.postgres_location import postgres_location


def test_memory_url_creates_a_new_store_each_time():
    first, second = journal_store("memory:"), journal_store("memory:")

    assert isinstance(first, MemoryJournalStore)
    assert first is not second


@pytest.mark.parametrize(
    ("url", "path"),
    [
        ("sqlite:journals.db", Path.cwd() / "journals.db"),
        ("sqlite:///journals.db", Path.cwd() / "journals.db"),
        ("sqlite:./a/b c.db", Path.cwd() / "a" / "b c.db"),
        ("sqlite:/tmp/journals.db", Path("/tmp/journals.db")),
        ("sqlite:////tmp/journals.db", Path("/tmp/journals.db")),
    ],
)
def test_sqlite_url_names_a_file(url, path):
    store = journal_store(url)

    assert isinstance(store, SqliteJournalStore)
    assert store._path == path


async def test_store_opens_on_enter_with_special_characters_in_path(tmp_path):
    url = f"sqlite:///{tmp_path / 'a?b#c%20.db'}"
    async with journal_store(url, segment_size=7) as store:
        assert await store.topics() == frozenset()

    assert (tmp_path / "a?b#c%20.db").exists()


def test_cassandra_url_names_hosts_and_keyspace():
    place = cassandra_place(
        "cassandra://a:9043,b,[::1]:9044/journal?local_dc=dc1&replication_factor=3&user=u&password=p%26"
    )

    assert place.contact_points == (("a", 9043), ("b", 9042), ("::1", 9044))
    assert (place.keyspace, place.local_dc, place.replication_factor) == ("journal", "dc1", 3)
    assert (place.user, place.password) == ("u", "p&")
    assert "p&" not in repr(place)


@pytest.mark.parametrize(
    "url",
    [
        "",
        "memory",
        "memory:somewhere",
        "sqlite:",
        "sqlite://",
        "sqlite:///",
        "sqlite://host/journals.db",
        "mysql://host/db",
        "cassandra:host/journal",
        "cassandra://host",
        "cassandra://host/",
        "cassandra:///journal",
        "cassandra://host:0/journal",
        "cassandra://host:port/journal",
        "cassandra://host/no-keyspace",
        "cassandra://host/journal?datacenter=dc1",
        "cassandra://host/journal?replication_factor=none",
        "cassandra://host/journal?replication_factor=0",
        "cassandra://host/journal; DROP KEYSPACE journal",
    ],
)
def test_malformed_url_is_rejected(url):
    with pytest.raises(StoreUrlError) as rejected:
        journal_store(url)

    assert rejected.value.hint


@pytest.mark.parametrize(
    "url",
    [
        "cassandra://user:secret@host/journal",
        "cassandra://host/journal?password=secret&datacenter=dc1",
        "cassandra://host/no-keyspace?password=secret",
        "cassandra://host/journal?password=secret&replication_factor=0",
        "casandra://user:secret@host/journal",
    ],
)
def test_url_error_hides_the_password(url):
    with pytest.raises(StoreUrlError) as rejected:
        journal_store(url)

    assert "secret" not in f"{rejected.value} {rejected.value.hint}"


@pytest.mark.parametrize("segment_size", [-1, 0, 1, 2**31])
def test_segment_size_out_of_range_is_rejected(segment_size):
    for url in ("memory:", "sqlite:journals.db"):
        with pytest.raises(JournalInputError, match="2147483647"):
            journal_store(url, segment_size=segment_size)


def test_postgres_url_gives_libpq_parameters_and_shows_no_password():
    url = "postgres://me:p%2Fw@d+@[::1]:6432,db2/shop?sslmode=require&schema=events&request_timeout=1.5"
    location = postgres_location(url)

    assert location.parameters == {
        "user": "me",
        "password": "p/w@d+",
        "host": "::1,db2",
        "port": "6432,",
        "dbname": "shop",
        "sslmode": "require",
    }
    assert (location.schema, location.request_timeout_s) == ("events", 1.5)
    assert "p/w" not in f"{location} {location!r}"
    assert redacted_url(url) == "postgres://me@[::1]:6432,db2/shop"
    assert postgres_location("postgresql:///shop?host=/run/pg").parameters == {"dbname": "shop", "host": "/run/pg"}


@pytest.mark.parametrize(
    "url",
    [
        "postgresql://me:se/cret@host/shop",
        "postgresql://me:12/cret@host/shop",
        "postgresql://me:se?cret@host/shop",
        "postgresql://me:secret/shop",
        "postgresql://me:secret@host",
        "postgresql://me:secret@host:99999/shop",
        "postgresql://me:secret%ff@host/shop",
        "postgresql://me@host/shop?password=se&cret",
        "postgresql://me:secret@host/shop?sslmode=",
        "postgresql://me:secret@host/shop?schema=a-b",
        "postgresql://me:secret@host/shop?request_timeout=0",
        "postgresql:me:secret@host/shop",
        "postgresql+psycopg://me:secret@host/shop",
        "host=db password=secret:1",
    ],
)
def test_malformed_postgres_url_is_rejected_without_quoting_the_password(url):
    with pytest.raises(StoreUrlError) as raised:
        journal_store(url)
    assert "cret" not in f"{raised.value} {raised.value.hint}"
