"""The WAL backend that runs its own broker in this process and stores topics in a directory."""

import contextlib
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Self

from exactlog.client.adapters import connect
from exactlog.client.ports import ClientSettings
from exactlog.client.transactions import OutcomeUnknownError, TransactionalProducer
from exactlog.core.model.ids import TimestampMs, TopicPartition
from exactlog.core.record.batch_builder import NewRecord
from exactlog.node.direct_log import DirectAppend, DirectLog
from exactlog.node.log_url import InDirectory, start_own_broker
from exactlog.wal.client_backend import ClientBackend, ClientWriter, transaction_timeout_ms
from exactlog.wal.ports import AppendUnsettledError, Content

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
            stack.push_async_callback(self._node.stop)
            await super().close()

    def _writer_of(self, transactional_id: str, producer: TransactionalProducer) -> ClientWriter:
        return _DirectWriter(self, producer, transactional_id, self._direct)


class _DirectWriter(ClientWriter):
    """Appends directly, and uses a transaction only where that is not possible."""

    def __init__(
        self, backend: ClientBackend, producer: TransactionalProducer, transactional_id: str, direct: DirectLog
    ) -> None:
        super().__init__(backend, producer)
        self._transactional_id = transactional_id
        self._direct = direct
        self._pending: tuple[DirectAppend, int] | None = None  # an append without a known outcome, and its size

    async def append(self, topic: str, records: Sequence[Content]) -> list[int]:
        """See `LogWriter`."""
        if self._pending is not None:
            raise AppendUnsettledError("the outcome of the previous append is unknown; call settle first")
        if self._unsettled is None and not self._must_abort and not self._is_renewed:
            now_ms = TimestampMs(self._direct.now_ms())
            contents = [NewRecord(value, key, (), now_ms) for key, value in records]
            append = self._direct.append(
                TopicPartition(topic, 0), contents, self._transactional_id, self._producer.identity
            )
            if append is not None:
                self._pending = append, len(records)
                if (offsets := await self.settle()) is not None:
                    return offsets
        return await super().append(topic, records)

    async def settle(self) -> list[int] | None:
        """See `LogWriter`."""
        if self._pending is None:
            return await super().settle()
        append, count = self._pending
        try:
            is_committed = await append.wait()
        except OutcomeUnknownError as error:
            raise AppendUnsettledError(str(error), hint=error.hint) from error
        self._pending = None
        return list(range(append.offset, append.offset + count)) if is_committed else None
