"""Runs a command's coroutine with a client connected to the broker."""

import asyncio
import contextlib
import signal
from collections.abc import Awaitable, Callable
from typing import Final, TypeVar

from exactlog.cli.settings import Settings
from exactlog.client.adapters import ClientUrlError, connect
from exactlog.client.ports import Client, ClientSettings

Result = TypeVar("Result")

DEADLINE_MS: Final = 10_000  # per operation: enough for a slow disk, short enough for interactive use


def run_with_client(settings: Settings, work: Callable[[Client], Awaitable[Result]]) -> Result:
    """Connect to the bootstrap broker, return the result of `work(client)`, and close the client.

    Raises:
        ExactlogError: the address is invalid, or the operation failed.
    """

    async def run() -> Result:
        _cancel_on_sigterm()
        async with connect_to(settings.bootstrap) as client:
            return await work(client)

    settings.start_logging()
    try:
        return asyncio.run(run())
    except asyncio.CancelledError:
        raise KeyboardInterrupt from None


def connect_to(bootstrap: str, *, option: str = "--bootstrap") -> Client:
    """Return a client for the addresses that were given with `option`."""
    try:
        return connect(f"kafka://{bootstrap}", ClientSettings(deadline_ms=DEADLINE_MS))
    except ClientUrlError as error:
        # The client's hint describes a URL, but the option takes plain addresses.
        raise ClientUrlError(
            f"{bootstrap!r} is not a valid broker address",
            hint=f"Set {option} to HOST:PORT, or to several addresses separated by commas.",
        ) from error


def _cancel_on_sigterm() -> None:
    """Make SIGTERM cancel the command as Ctrl-C does, so that a consumer leaves its group cleanly."""
    task = asyncio.current_task()
    assert task is not None, "a command runs in a task"
    with contextlib.suppress(NotImplementedError, RuntimeError, ValueError):  # Windows, or not the main thread
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, task.cancel)
