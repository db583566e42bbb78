"""Ends a command on Ctrl-C or a second SIGTERM while it waits for a silent bucket.

Python runs a signal's handler only when the main thread returns from a library, and the cleanup would then wait for the
bucket again. But the interpreter writes the signal's number to the wakeup descriptor immediately, so another thread can
end the process. That is as safe as a kill, after which a load and an export continue exactly.
"""

import os
import signal
import socket
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Final

from exactlog.cli.exit_codes import ExitCode
from exactlog.pipeline.bucket_waits import longest_wait_s
from exactlog.pipeline.locations import Location, StorageError

_WAIT_S_MAX: Final = 4.0
_POLL_S: Final = 0.1
_PROBE_INTERVAL_S: Final = 1.0


@contextmanager
def ending_if_bucket_is_silent(probed: Location | None = None) -> Iterator[None]:
    """After such a signal, exit as soon as a request has waited for a few seconds. The usual handlers still run.

    The block must not call asyncio's `add_signal_handler`, which takes the wakeup descriptor.

    Args:
        probed: where Spark's tasks send their requests. Those are invisible here, so this process sends its own.
    """
    if threading.current_thread() is not threading.main_thread():
        yield
        return
    has_ended = threading.Event()
    reader, writer = socket.socketpair()
    writer.setblocking(False)  # noqa: FBT003  it takes no keyword
    watch = threading.Thread(target=_watch, args=(reader, probed, has_ended), name="exactlog-signals", daemon=True)
    watch.start()
    previous = signal.set_wakeup_fd(writer.fileno(), warn_on_full_buffer=False)
    try:
        yield
    finally:
        signal.set_wakeup_fd(previous)
        has_ended.set()
        writer.close()
        watch.join()
        reader.close()


def _watch(signals: socket.socket, probed: Location | None, has_ended: threading.Event) -> None:
    received = b""
    while signal.SIGINT not in received and received.count(signal.SIGTERM) < 2:
        if not (number := signals.recv(1)):
            return
        received += number
    if probed is not None and not probed.is_local:
        threading.Thread(target=_probe, args=(probed, has_ended), name="exactlog-signals", daemon=True).start()
    # A request on another thread can outlast the block, and the interpreter would wait for it at its exit.
    while (waited_s := longest_wait_s()) is not None or not has_ended.is_set():
        if waited_s is not None and waited_s >= _WAIT_S_MAX:
            os._exit(ExitCode.INTERRUPTED)
        time.sleep(_POLL_S)


def _probe(location: Location, has_ended: threading.Event) -> None:
    while not has_ended.wait(_PROBE_INTERVAL_S):
        with suppress(StorageError):  # Only the time matters. The job reports its own errors.
            location.info()
