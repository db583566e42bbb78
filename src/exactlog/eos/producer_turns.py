"""Makes the blocks of one producer take turns, because a producer has only one transaction at a time.

Each busy producer has a queue, whose first turn belongs to the open block. Threads and tasks wait in the same queue.
"""

import asyncio
import threading
from concurrent import futures
from contextvars import ContextVar
from typing import Final

from exactlog.core.model.errors import ConfigError
from exactlog.eos.client import TransactionalClient
from exactlog.eos.consumer_state import ConsumerState
from exactlog.eos.errors import RetriableError

# ruff: noqa: SLF001  the turns of a queue use each other's fields

_lock: Final = threading.RLock()  # the garbage collector can end the block of an abandoned generator at any point
_queues: Final[dict[int, list[Turn]]] = {}
"""The keys are the producers' addresses, because confluent-kafka supports neither attributes nor weak references."""
_enclosing: Final[ContextVar[tuple[futures.Future[None], ...]]] = ContextVar("exactlog_blocks", default=())
"""Has a future for each block that the current code has entered. The future is done once its block has ended."""


class Turn:
    """One block's claim on its producer. Call `end` after `take` or `take_blocking`, even if that call has failed."""

    def __init__(self, client: TransactionalClient, *, timeout_ms: int) -> None:
        self._client = client
        self._timeout_ms = timeout_ms
        self._thread = threading.get_ident()
        self._task = _current_task()
        self._granted: futures.Future[None] = futures.Future()
        self._ended: futures.Future[None] = futures.Future()
        self._rejected_consumers: list[ConsumerState] = []

    async def take(self) -> None:
        """Wait for the earlier blocks without holding a thread. Raises `ConfigError` or `RetriableError`."""
        if not self._join(is_blocking=False):
            await asyncio.wait([asyncio.wrap_future(self._granted)], timeout=self._timeout_ms / 1000)
            self._check_granted()

    def take_blocking(self) -> None:
        if not self._join(is_blocking=True):
            futures.wait([self._granted], self._timeout_ms / 1000)
            self._check_granted()

    def end(self) -> None:
        """Pass the producer to the next block. A second call completes an interrupted one."""
        with _lock:
            # A rejected block has not processed its consumer's records. A rewind at that time could have harmed this
            # block, so the consumer's next block does it.
            for consumer in self._rejected_consumers:
                consumer.needs_rewind = True
            queue = _queues.get(self._client.producer_key, [])
            if self in queue:
                queue.remove(self)
            if not self._ended.done():
                self._ended.set_result(None)
            if not queue:
                _queues.pop(self._client.producer_key, None)
            elif not queue[0]._granted.done():
                queue[0]._granted.set_result(None)

    def _join(self, *, is_blocking: bool) -> bool:
        """Join the queue, and return whether the producer was free."""
        with _lock:
            queue = _queues.setdefault(self._client.producer_key, [])
            index = len(queue)
            if queue:
                self._check_can_wait_for(queue[0], is_blocking=is_blocking)
            if is_blocking:  # the waiting tasks of this thread cannot take their turns while it is blocked
                index = next((at for at in range(1, index) if queue[at]._thread == self._thread), index)
            queue.insert(index, self)
        _enclosing.set((*(each for each in _enclosing.get() if not each.done()), self._ended))
        return index == 0

    def _check_can_wait_for(self, holder: Turn, *, is_blocking: bool) -> None:
        if self._client.has_consumer:
            holder._rejected_consumers.append(self._client.consumer_state())
        if holder._thread == self._thread:
            # The thread alone proves nothing, because a web framework can leave a block open and reuse its thread.
            if holder._ended in _enclosing.get() and holder._task in {None, self._task}:
                raise ConfigError(
                    "cannot open a transaction block inside another block of the same producer",
                    hint="pass the open block to the code that sends, or use a second producer",
                )
            if is_blocking and holder._task is not None:
                raise ConfigError(
                    "transaction_sync() cannot wait for its producer, because a task of the same thread is using it",
                    hint="write `async with transaction(...)` in async code",
                )
        if self._client.has_consumer or holder._client.has_consumer:
            raise ConfigError(
                "two transaction blocks overlap on one producer, and one of them has a consumer",
                hint="give each consumer its own producer, and run its blocks one after another",
            )

    def _check_granted(self) -> None:
        if not self._granted.done():
            raise RetriableError(
                f"cannot begin a transaction, because other blocks have used the producer for {self._timeout_ms} ms",
                hint="try again; keep slow work outside the blocks, and do not make one block wait for another",
            )


def _current_task() -> object:
    try:
        return asyncio.current_task()
    except RuntimeError:
        return None
