"""Runs an async client in a background thread, so that blocking code can build batches while others are sent."""

from collections.abc import Awaitable, Callable, Coroutine
from concurrent.futures import Future
from types import TracebackType
from typing import Any, Self

from exactlog.client.ports import Client, ClientSettings
from exactlog.concurrency.blocking_loop import BlockingLoop
from exactlog.core.model.errors import InvariantError
from exactlog.pipeline.connection import Connection


class ClientThread:
    """A context manager for a client and its event loop thread. Leaving it cancels unfinished operations.

    Attributes:
        client: for use only by coroutines that are passed to `submit` or `run`.
    """

    def __init__(self, connection: Connection, settings: ClientSettings) -> None:
        """Create the client without connecting. Raises `ClientUrlError` for a malformed address."""
        self.client: Client = connection.client(settings)
        self._loop: BlockingLoop | None = None

    def __enter__(self) -> Self:
        self._loop = BlockingLoop("exactlog-client", closed=_closed)
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        loop = self._running()
        try:
            loop.cancel_all()
            loop.wait(self.client.close())
        finally:
            loop.close()

    def submit[Result](self, work: Coroutine[Any, Any, Result]) -> Future[Result]:
        """Start a coroutine without waiting for it. Coroutines start in submission order."""
        return self._running().submit(work)

    def run[Result](self, work: Callable[[Client], Awaitable[Result]]) -> Result:
        """Run `work` with the client and wait for its result."""

        async def awaited() -> Result:
            return await work(self.client)

        return self._running().wait(awaited())

    def _running(self) -> BlockingLoop:
        if self._loop is None:
            raise _closed()
        return self._loop


def _closed() -> InvariantError:
    return InvariantError("a ClientThread was used outside its context")
