"""Creates a WAL backend from a URL."""

from pathlib import Path

from exactlog.client.adapters import connect
from exactlog.client.ports import ClientSettings
from exactlog.node.log_url import AtBrokers, InDirectory, InMemory, parse_log_url
from exactlog.wal.client_backend import ClientBackend, transaction_timeout_ms
from exactlog.wal.embedded_backend import EmbeddedBackend
from exactlog.wal.memory_backend import MemoryBackend
from exactlog.wal.ports import WalBackend


async def open_backend(
    url: str, settings: ClientSettings | None = None, *, replication_factor: int | None = None
) -> WalBackend:
    """Open the backend for a URL.

    Args:
        url: `kafka://HOST:PORT`, `embedded:DIRECTORY` or `memory:`.
        settings: the client's settings.
        replication_factor: for new topics with a `kafka:` URL. None selects the cluster's default.

    Raises:
        ClientUrlError: the URL is malformed.
        DirectoryLockedError: another process has the directory open.
    """
    match parse_log_url(url, what="a write-ahead log"):
        case InMemory():
            return MemoryBackend()
        case InDirectory(directory):
            return await EmbeddedBackend.start(Path(directory), settings)
        case AtBrokers(at):
            return ClientBackend(
                connect(at, settings),
                replication_factor=replication_factor,
                transaction_timeout_ms=transaction_timeout_ms(settings),
            )
