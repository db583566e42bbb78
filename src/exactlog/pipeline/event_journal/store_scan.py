"""Divides an event journal store into key ranges that tasks scan independently. Together they cover every journal.

The hash of a journal's id puts its head row in one of `SEGMENTS` segments. Key range i of n has the segments i, i + n,
i + 2n, and so on (`segments_of_partition`), as in kafka-journal's purge job. In Cassandra a task queries only its
segments, and rows in the older, coarser segments belong to the segment number that they have there. For the SQL
stores, see `sql_scan.py`.
"""

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from msgspec import Struct

from exactlog.core.journal.keys import SEQ_NR_MAX, SEQ_NR_MIN, SeqRange
from exactlog.core.journal.segments import SEGMENTS, segments_of_partition
from exactlog.core.model.errors import ConfigError, NotFoundError
from exactlog.journal.store_ports import JournalStore
from exactlog.journal.stores.errors import StoreUrlError
from exactlog.journal.stores.store_url import cassandra_place, journal_store
from exactlog.pipeline.errors import CHECKS
from exactlog.pipeline.event_journal.sql_scan import SqliteKeyRange
from exactlog.sql.postgres_location import POSTGRES_SCHEMES, postgres_location
from exactlog.user_paths import user_path

if TYPE_CHECKING:
    from pyspark.sql import SparkSession

EVERY_EVENT: Final = SeqRange(SEQ_NR_MIN, SEQ_NR_MAX)
_KEY_RANGES_PER_CORE: Final = 4
"""Four waves let a job report progress, and stop, after each quarter."""

_SQLITE: Final = "sqlite"
_CASSANDRA: Final = "cassandra"
_LOCAL: Final = "local"


class KeyRange(Struct, frozen=True):
    """Key range `index` of `count`, counting from 0. A count of 1 covers the whole store."""

    index: int
    count: int

    def segments(self) -> frozenset[int]:
        return frozenset(segments_of_partition(self.index, partitions=self.count, segments=SEGMENTS))


WHOLE: Final = KeyRange(0, 1)


def key_ranges_of(count: int) -> tuple[KeyRange, ...]:
    """Divide a store into `count` key ranges, but at most one for each segment, so that none overlap."""
    count = max(1, min(count, SEGMENTS))
    return tuple(KeyRange(index, count) for index in range(count))


def key_ranges_for(spark: "SparkSession", count: int | None) -> tuple[KeyRange, ...]:
    """Divide a store into `count` key ranges, or into a number that suits the session's cores."""
    CHECKS.number("share_count", count or 0)
    return key_ranges_of(count or spark.sparkContext.defaultParallelism * _KEY_RANGES_PER_CORE)


def reachable_url(url: str, *, master: str | None, must_exist: bool = True) -> str:
    """Return a store URL that tasks can open from any working directory.

    Args:
        master: the session's master, which determines whether tasks run on this machine.
        must_exist: whether a SQLite file must already exist. Maintenance jobs never create one.

    Raises:
        StoreUrlError: the URL is invalid, or names an in-memory store.
        ConfigError: the store is a file, and tasks run on other machines.
        DriverMissingError: the database driver is not installed.
        NotFoundError: the file does not exist.
    """
    journal_store(url)  # Validates the URL.
    scheme, _, rest = url.partition(":")
    if scheme in (_CASSANDRA, *POSTGRES_SCHEMES):
        return url
    if scheme != _SQLITE:
        raise StoreUrlError(
            f"the store {url!r} is in the memory of one process, so Spark tasks cannot reach it",
            hint="for example sqlite:journals.db, postgresql://USER@HOST/DATABASE or cassandra://HOST/KEYSPACE",
        )
    if not (master or _LOCAL).startswith(_LOCAL):
        raise ConfigError(
            f"{url} is a local file, but tasks run on the machines of {master}",
            hint="run the job with a local master, or keep the journals in PostgreSQL or Apache Cassandra",
        )
    named = rest[2:].partition("/")[2] if rest.startswith("//") else rest
    path = user_path(named)
    if must_exist and not path.is_file():
        raise NotFoundError(
            f"there is no event journal store {path}", hint="Create it with `exactlog journal replicate`."
        )
    return f"{_SQLITE}:{path}"


def open_key_range(url: str, key_range: KeyRange = WHOLE) -> JournalStore:
    """Return a store whose `ids` and `due` cover one key range. The URL must come from `reachable_url`."""
    if url.startswith(_CASSANDRA):
        from exactlog.pipeline.event_journal.cassandra_scan import CassandraKeyRange  # noqa: PLC0415  optional dependency

        return CassandraKeyRange(cassandra_place(url), key_range.segments())
    if url.startswith(POSTGRES_SCHEMES):
        from exactlog.pipeline.event_journal.postgres_scan import PostgresKeyRange  # noqa: PLC0415  optional dependency

        return PostgresKeyRange(postgres_location(url), key_range.segments())
    return SqliteKeyRange(url.partition(":")[2], key_range.segments())


async def replicated_topics(store: JournalStore, wanted: Sequence[str]) -> tuple[str, ...]:
    """Return the requested topics in name order, or all the store's topics if none are requested.

    Raises:
        NotFoundError: the store has nothing from a requested topic.
    """
    CHECKS.collection("topics", wanted)
    existing = await store.topics()
    missing = sorted(set(wanted) - existing)
    if missing:
        raise NotFoundError(
            f"nothing of topic {', '.join(missing)} is replicated into the store",
            hint=f"The store has {', '.join(sorted(existing)) or 'no topic'}.",
        )
    return tuple(sorted(set(wanted) or existing))
