"""The WAL backend that runs its own broker in this process and stores topics in a directory."""

import contextlib
from pathlib import Path
from typing import TYPE_CHECKING, Self

from exactlog.client.adapters import connect
from exactlog.client.direct_appends import DirectWriter
from exactlog.client.ports import ClientSettings
from exactlog.node.direct_log import DirectLog
from exactlog.node.log_url import InDirectory, start_own_broker, stop_own_broker
from exactlog.wal.client_backend import ClientBackend, transaction_timeout_ms

if TYPE_CHECKING:
    from exactlog.node.node import Node


class EmbeddedBackend(ClientBackend):
    """Implements `WalBackend` with a broker that runs on this event loop until the backend is closed."""

    def __init__(self, node: "Node", settings: ClientSettings | None) -> None:
        client = connect(f"kafka://{node.bootstrap_servers}", settings)
        super().__init__(client, transaction_timeout_ms=transaction_timeout_ms(settings))
        self._node = node
        self._direct = DirectLog(node)

    @classmethod
    async def start(cls, directory: Path, settings: ClientSettings | None = None) -> Self:
        """Start the broker, creating the directory if needed.

        Raises:
            DirectoryLockedError: another process has the directory open.
        """
        return cls(
            await start_own_broker(InDirectory(str(directory)), config_source="the URL of the write-ahead log"),
            settings,
        )

    @property
    def bootstrap_servers(self) -> str:
        """The address at which other clients on this machine can reach the broker."""
        return self._node.bootstrap_servers

    async def close(self) -> None:
        """See `WalBackend`."""
        async with contextlib.AsyncExitStack() as stack:
            stack.push_async_callback(stop_own_broker, self._node)
            await super().close()

    def _direct_writer(self, transactional_id: str) -> DirectWriter:
        return self._direct.direct_writer(transactional_id)
