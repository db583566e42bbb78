"""The tables of a Cassandra store and their migrations.

The `setting` table tracks two series of numbered steps. One is kafka-journal's own, with its key and numbers, so that
either program can migrate the other's tables. The second adds exactlog's columns and tables. Steps run under
kafka-journal's lock in `locks`. A step's number is saved after it succeeds, and each step first checks the schema, so
one that ran without being saved is not repeated.
"""

import asyncio
import logging
import time
from collections.abc import Mapping, Sequence
from typing import Final
from uuid import uuid4

from msgspec import Struct

from exactlog.core.journal.errors import Retriable
from exactlog.journal.stores.cassandra_session import CassandraSession
from exactlog.journal.stores.errors import NewerSchemaError

_log = logging.getLogger(__name__)

LOCK: Final = "kafka-journal"
"""The lock id that kafka-journal uses too."""
LOCK_SECONDS: Final = 60
"""The lock's time to live, which releases it if its owner dies."""
LOCK_SECONDS_MAX: Final = 90
LOCK_POLL_SECONDS: Final = 0.1
NO_VERSION: Final = -1


class AddColumn(Struct, frozen=True):
    """A migration step that adds a column."""

    table: str
    column: str
    type: str


class CreateTable(Struct, frozen=True):
    """A migration step that creates a table with its indexes."""

    table: str


class DropTable(Struct, frozen=True):
    """A migration step that drops an obsolete table."""

    table: str


Step = AddColumn | CreateTable | DropTable

TABLES: Final[Mapping[str, str]] = {
    "metajournal": """
        id TEXT, topic TEXT, segment BIGINT, partition INT, offset BIGINT, segment_size INT, seq_nr BIGINT,
        delete_to BIGINT, created TIMESTAMP, created_date DATE, updated TIMESTAMP, expire_after DURATION,
        expire_on DATE, record_id UUID, origin TEXT, properties MAP<TEXT, TEXT>, metadata TEXT,
        PRIMARY KEY ((topic, segment), id)""",
    "journal": """
        id TEXT, topic TEXT, segment BIGINT, seq_nr BIGINT, partition INT, offset BIGINT, timestamp TIMESTAMP,
        origin TEXT, version TEXT, meta_record_id UUID, tags SET<TEXT>, metadata TEXT, payload_type TEXT,
        payload_txt TEXT, payload_bin BLOB, headers MAP<TEXT, TEXT>,
        PRIMARY KEY ((id, topic, segment), seq_nr, timestamp)""",
    "pointer2": """
        topic TEXT, partition INT, offset BIGINT, created TIMESTAMP, updated TIMESTAMP,
        PRIMARY KEY ((topic, partition))""",
    "setting": "key TEXT PRIMARY KEY, value TEXT, timestamp TIMESTAMP, origin TEXT, metadata TEXT",
    "locks": "id TEXT PRIMARY KEY, expiry_ms BIGINT, timestamp TIMESTAMP, metadata TEXT",
    "snapshot": """
        id TEXT, topic TEXT, record_id UUID, seq_nr BIGINT, partition INT, offset BIGINT, timestamp TIMESTAMP,
        payload_type TEXT, payload_txt TEXT, payload_bin BLOB, metadata TEXT,
        PRIMARY KEY ((id, topic), record_id, seq_nr)""",
}
_AFTER_COLUMNS: Final = {"snapshot": "WITH CLUSTERING ORDER BY (record_id ASC, seq_nr DESC)"}
_KAFKA_JOURNAL_TABLES: Final = ("metajournal", "journal", "pointer2", "setting")
_INDEXES: Final = ("created_date", "expire_on")
"""The indexed columns of `metajournal`, which kafka-journal queries by."""


class Track(Struct, frozen=True):
    """A series of migration steps, and the key in `setting` that holds the number of the last completed one."""

    key: str
    steps: Sequence[Step]

    @property
    def newest(self) -> int:
        """The number of the last step."""
        return len(self.steps) - 1


KAFKA_JOURNAL: Final = Track(
    "schema-version",
    (
        AddColumn("journal", "headers", "MAP<TEXT, TEXT>"),
        AddColumn("journal", "version", "TEXT"),
        DropTable("metadata"),
        CreateTable("pointer2"),
        AddColumn("journal", "meta_record_id", "UUID"),
        AddColumn("metajournal", "record_id", "UUID"),
        DropTable("pointer"),
        DropTable("metadata"),
        DropTable("pointer"),
    ),
)
OURS: Final = Track("exactlog-schema-version", (AddColumn("journal", "event_id", "TEXT"), CreateTable("snapshot")))
TRACKS: Final = (KAFKA_JOURNAL, OURS)


class CassandraSchema:
    """Creates and migrates the tables of one keyspace."""

    def __init__(self, session: CassandraSession, *, tracks: Sequence[Track] = TRACKS) -> None:
        self._session = session
        self._keyspace = session.location.keyspace
        self._tracks = tracks

    async def set_up(self) -> None:
        """Create or migrate the tables. If they are up to date, this only reads.

        Raises:
            NewerSchemaError: a newer version created the tables. Nothing is changed.
            Retriable: a step failed temporarily. Its number is not saved.
        """
        tables = await self._tables()
        if tables is None:
            await self._create_keyspace()
            tables = {}
        if await self._is_up_to_date(tables):
            return
        await self._create("locks")
        owner = str(uuid4())
        await self._lock(owner)
        try:
            await self._migrate()
        finally:
            await self._session.execute_once(
                f"DELETE FROM {self._keyspace}.locks WHERE id = %s IF metadata = %s",  # noqa: S608  checked name
                (LOCK, owner),
            )

    async def warn_of_single_replica(self) -> None:
        """Log a warning if the keyspace keeps only one copy of each row."""
        rows = await self._session.execute_once(
            "SELECT replication FROM system_schema.keyspaces WHERE keyspace_name = %s", (self._keyspace.lower(),)
        )
        # Apart from "class", the entries are counts per data center, or "replication_factor". "3/1" means 3 replicas.
        counts = [value.partition("/")[0] for (replication,) in rows for value in replication.values()]
        if sum(int(count) for count in counts if count.isdecimal()) == 1:
            _log.warning(
                "%s has replication factor 1, so losing one node loses events and snapshots; use ALTER KEYSPACE, or "
                "add ?replication_factor=3 to the URL before the keyspace is created",
                self._session.location,
            )

    async def _migrate(self) -> None:
        tables = await self._tables() or {}
        if await self._is_up_to_date(tables):
            return  # another process migrated while this one waited for the lock
        is_fresh = not any(name in tables for name in _KAFKA_JOURNAL_TABLES)
        for name in _KAFKA_JOURNAL_TABLES:
            if name not in tables:
                await self._create(name)
        for track in self._tracks:
            if is_fresh and track.key == KAFKA_JOURNAL.key:
                await self._save(track, track.newest)
                continue
            for number in range(await self._version(track) + 1, len(track.steps)):
                await self._run_step(track.steps[number])
                await self._save(track, number)

    async def _run_step(self, step: Step) -> None:
        tables = await self._tables() or {}
        match step:
            case CreateTable(table=table):
                await self._create(table)
            case DropTable(table=table):
                if table in tables:
                    await self._session.execute_once(f"DROP TABLE IF EXISTS {self._keyspace}.{table}")
            case AddColumn(table=table, column=column, type=kind):
                if column not in tables[table]:
                    await self._session.execute_once(f"ALTER TABLE {self._keyspace}.{table} ADD {column} {kind}")

    # --- inspecting the schema ----------------------------------------------------------------------------------------

    async def _tables(self) -> Mapping[str, frozenset[str]] | None:
        """Return the column names of each table, or None if the keyspace does not exist."""
        name = (self._keyspace.lower(),)  # unquoted names are stored in lower case
        of_keyspace = "FROM system_schema.{} WHERE keyspace_name = %s"
        if not await self._session.execute_once(f"SELECT keyspace_name {of_keyspace.format('keyspaces')}", name):
            return None
        columns: dict[str, set[str]] = {}
        for table, column in await self._session.execute_once(
            f"SELECT table_name, column_name {of_keyspace.format('columns')}", name
        ):
            columns.setdefault(table, set()).add(column)
        return {table: frozenset(names) for table, names in columns.items()}

    async def _is_up_to_date(self, tables: Mapping[str, frozenset[str]]) -> bool:
        """Return whether no migration is needed. Raises `NewerSchemaError`."""
        if "setting" not in tables:
            return False
        versions = [await self._version(track) for track in self._tracks]
        for track, version in zip(self._tracks, versions, strict=True):
            if version > track.newest:
                location = f"{self._session.location} ({track.key})"
                raise NewerSchemaError(location, version=version, known=track.newest)
        has_all = all(name in tables for name in _KAFKA_JOURNAL_TABLES)
        return has_all and versions == [track.newest for track in self._tracks]

    async def _version(self, track: Track) -> int:
        """Return the number of the last completed step. As in kafka-journal, a non-numeric value means -1."""
        rows = await self._session.execute_once(
            f"SELECT value FROM {self._keyspace}.setting WHERE key = %s",  # noqa: S608  checked name
            (track.key,),
        )
        try:
            return int(rows[0][0]) if rows else NO_VERSION
        except TypeError, ValueError:
            return NO_VERSION

    # --- changing the schema ------------------------------------------------------------------------------------------

    async def _create_keyspace(self) -> None:
        location = self._session.location
        factor = location.replication_factor
        replication = (
            f"{{'class': 'SimpleStrategy', 'replication_factor': {factor}}}"
            if location.local_dc is None
            else f"{{'class': 'NetworkTopologyStrategy', '{location.local_dc}': {factor}}}"
        )
        await self._session.execute_once(
            f"CREATE KEYSPACE IF NOT EXISTS {self._keyspace} WITH replication = {replication}"
        )

    async def _create(self, table: str) -> None:
        name = f"{self._keyspace}.{table}"
        after = _AFTER_COLUMNS.get(table, "")
        await self._session.execute_once(f"CREATE TABLE IF NOT EXISTS {name} ({TABLES[table]}) {after}")
        if table == "metajournal":
            for column in _INDEXES:
                await self._session.execute_once(
                    f"CREATE INDEX IF NOT EXISTS {table}_{column}_idx ON {name} ({column})"
                )

    async def _save(self, track: Track, number: int) -> None:
        await self._session.execute_once(
            f"INSERT INTO {self._keyspace}.setting (key, value, timestamp) VALUES (%s, %s, toTimestamp(now()))",  # noqa: S608
            (track.key, str(number)),
        )

    async def _lock(self, owner: str) -> None:
        deadline = time.monotonic() + LOCK_SECONDS_MAX
        while True:
            is_ours, *_ = (
                await self._session.execute_once(
                    f"INSERT INTO {self._keyspace}.locks (id, expiry_ms, timestamp, metadata) "  # noqa: S608
                    "VALUES (%s, %s, toTimestamp(now()), %s) IF NOT EXISTS USING TTL %s",
                    (LOCK, LOCK_SECONDS * 1_000, owner, LOCK_SECONDS),
                )
            )[0]
            if is_ours:
                return
            if time.monotonic() > deadline:
                raise Retriable(
                    f"{self._session.location}: another process holds the schema lock",
                    hint=f"an abandoned lock expires after {LOCK_SECONDS} s; open the store again then",
                )
            await asyncio.sleep(LOCK_POLL_SECONDS)
