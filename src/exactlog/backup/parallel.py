"""Runs blocking requests on threads, because a bucket's latency would otherwise add up."""

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from typing import TypeVar

T = TypeVar("T")


@contextmanager
def in_parallel(tasks: Iterable[Callable[[], T]], *, threads: int = 16) -> Iterator[Iterator[T]]:
    """Provide the tasks' results in order. Only a few tasks run ahead, and none runs after the block."""
    executor = ThreadPoolExecutor(threads, thread_name_prefix="exactlog-backup")

    def results() -> Iterator[T]:
        queued: deque[Future[T]] = deque()
        for task in tasks:
            queued.append(executor.submit(task))
            if len(queued) >= 4 * threads:
                yield queued.popleft().result()
        while queued:
            yield queued.popleft().result()

    try:
        yield results()
    finally:
        executor.shutdown(cancel_futures=True)
