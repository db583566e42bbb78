"""Records this process's pending calls to buckets, and warns of one that takes long.

Arrow and delta-rs repeat a request that times out within one call, which can last over ten minutes. The calling thread
can neither log nor handle a signal meanwhile, so other threads do that. One thread watches all calls, because a
thread for each would cost as much as a request to a nearby store.
"""

import logging
import os
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache
from time import monotonic, sleep
from typing import Final

from exactlog.pipeline.worker_warnings import current_task, warn_from_worker

_log = logging.getLogger("exactlog.pipeline")

WARNING_S: Final = 60.0
_POLL_S: Final = 1.0

_start_times: dict[object, float] = {}
"""The pending calls, oldest first."""
_unreported: dict[object, str] = {}
"""The paths of those that are not overdue yet."""


@contextmanager
def waiting_for(path: str) -> Iterator[None]:
    """Surround a call that sends requests about `bucket/key`."""
    call = object()
    try:
        _unreported[call] = path
        _start_times[call] = monotonic()
        _start_watcher(os.getpid())
        yield
    finally:
        _start_times.pop(call, None)
        _unreported.pop(call, None)


def longest_wait_s() -> float | None:
    """Return the age of the oldest pending call, or None if there is none."""
    started = list(_start_times.values())
    return monotonic() - min(started) if started else None


@cache
def _start_watcher(_process_id: int) -> None:
    """Start one thread in each process, because a fork has none of its parent's."""
    threading.Thread(target=_watch, name="exactlog-bucket-waits", daemon=True).start()


def _watch() -> None:
    while True:
        sleep(_POLL_S)
        calls = _start_times.copy().items()
        paths = [_unreported.pop(call, None) for call, start in calls if monotonic() - start >= WARNING_S]
        if paths and paths[0] is not None:  # The oldest call reports for all.
            _warn(paths[0])


def _warn(path: str) -> None:
    bucket, _, key = path.partition("/")
    warn = _log.warning if current_task() is None else warn_from_worker
    warn(
        f"the bucket {bucket} has not completed a request for '{key}' in {WARNING_S:.0f} s, and the job keeps waiting; "
        "check the endpoint, the network and any proxy"
    )
