"""A catalog in PostgreSQL that gives up on a dead connection. pyiceberg's would wait for a quarter of an hour."""

import os
from typing import Any, Final

from pyiceberg.catalog.sql import SqlCatalog
from sqlalchemy import Connection, event

from exactlog.sql.postgres_servers import keep_libpq_alive

_IDLE_MS_MAX: Final = 60_000
_CONNECT_TIMEOUT_S: Final = 60
"""A serverless database that has paused between two exports can take half a minute to accept a connection."""


class KeptAliveCatalog(SqlCatalog):
    """Fails a statement when the server's machine has been silent for a minute."""

    def _init_catalog(self) -> None:
        """Watch the engine too. This is the only call between its creation and its first connection."""
        if self.engine.driver in {"psycopg", "psycopg2"}:
            event.listen(self.engine, "do_connect", self._connect)
            event.listen(self.engine, "begin", _limit_idle_time)
        super()._init_catalog()

    def _connect(self, _dialect: object, _record: object, arguments: list[Any], parameters: dict[str, Any]) -> object:
        defaults = {} if "PGCONNECT_TIMEOUT" in os.environ else {"connect_timeout": _CONNECT_TIMEOUT_S}
        connection = self.engine.dialect.connect(*arguments, **(defaults | parameters))
        keep_libpq_alive(connection)
        return connection


def _limit_idle_time(connection: Connection) -> None:
    """Make the server end a transaction whose connection has died. Its lock on the table's row blocks every commit."""
    connection.exec_driver_sql(f"SET LOCAL idle_in_transaction_session_timeout = {_IDLE_MS_MAX}")
