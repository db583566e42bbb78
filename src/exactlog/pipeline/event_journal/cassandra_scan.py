"""A Cassandra event journal store in which a task scans only its own segments of head rows."""

from collections.abc import Sequence

from exactlog.core.model.errors import NotFoundError
from exactlog.journal.stores.cassandra_location import CassandraLocation
from exactlog.journal.stores.cassandra_session import CassandraSession
from exactlog.journal.stores.cassandra_store import CassandraJournalStore


class CassandraKeyRange(CassandraJournalStore):
    """A store whose `ids` and `due` cover only the given segments. Opening it does not create the keyspace.

    A head row belongs to the segment number under which it is stored.
    """

    def __init__(self, location: CassandraLocation, segments: frozenset[int]) -> None:
        super().__init__(location, connect=_connect_to_keyspace)
        self._own_segments = segments

    async def _head_segments_of(self, topic: str) -> Sequence[int]:
        return [segment for segment in await super()._head_segments_of(topic) if segment in self._own_segments]


async def _connect_to_keyspace(location: CassandraLocation) -> CassandraSession:
    """Connect to an existing keyspace.

    Raises:
        Retriable: no node responds.
        NotFoundError: the keyspace does not exist.
    """
    session = await CassandraSession.connect(location)
    name = location.keyspace.lower()  # Cassandra lower-cases unquoted names.
    try:
        if await session.execute_once(
            "SELECT keyspace_name FROM system_schema.keyspaces WHERE keyspace_name = %s", (name,)
        ):
            return session
        raise NotFoundError(
            f"there is no event journal store {location}", hint="Create it with `exactlog journal replicate`."
        )
    except BaseException:
        await session.close()
        raise
