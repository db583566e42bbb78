"""Builds the client of every command from the global options, and runs a command's coroutine with it."""

import asyncio
import contextlib
import dataclasses
import signal
from collections.abc import Awaitable, Callable, Iterator, Mapping
from typing import Final

from exactlog.cli.client_properties import read_properties
from exactlog.cli.settings import Settings
from exactlog.client.adapters import ClientUrlError, bootstrap_addresses, connect
from exactlog.client.ports import Client, ClientSettings
from exactlog.core.security.client_properties import ClientProperties

DEADLINE_MS: Final = 10_000  # per operation: enough for a slow disk, short enough for interactive use
FIRST_CONNECTION_MS: Final = 1_000  # lets a script use a broker that it has only just started


def bootstrap_of(settings: Settings) -> str:
    """Return the addresses of `--bootstrap`, or else of the property `bootstrap.servers`, or else the default."""
    servers = None if settings.has_bootstrap else _properties(settings).get("bootstrap.servers")
    return (servers or settings.bootstrap).strip().removeprefix("kafka://")


def client_properties(settings: Settings) -> ClientProperties:
    """Return the properties of -X and `--command-config`, without the address. Raises `ConfigError`."""
    return ClientProperties({name: text for name, text in _properties(settings).items() if name != "bootstrap.servers"})


def target_settings(settings: Settings, to: str, file: str | None, assignments: tuple[str, ...]) -> Settings:
    """Return the options for a second cluster. The first one's password is never sent to another address."""
    if file is None and not assignments and to.removeprefix("kafka://") == bootstrap_of(settings):
        return settings
    return dataclasses.replace(
        settings, bootstrap=to, has_bootstrap=True, command_config=file, assignments=assignments, properties=None
    )


def _properties(settings: Settings) -> Mapping[str, str]:
    if settings.properties is None:
        settings.properties = read_properties(settings.command_config, settings.assignments, say=settings.say)
    return settings.properties


def broker_url(settings: Settings, *, option: str = "--bootstrap") -> str:
    """Return the URL of the broker. `option` is named in the hint. Raises `ClientUrlError`."""
    bootstrap = bootstrap_of(settings)
    url = f"kafka://{bootstrap}"
    try:
        for address in bootstrap_addresses(url):
            address.host.encode("idna")  # as the resolver does
    except (ClientUrlError, UnicodeError) as error:
        # The client's hint describes a URL, but the option takes plain addresses.
        raise ClientUrlError(
            f"{bootstrap!r} is not a valid broker address",
            hint=f"Set {option} to HOST:PORT, or to several addresses separated by commas.",
        ) from error
    return url


def client_settings(settings: Settings, *, default_ms: int | None = None, is_service: bool = False) -> ClientSettings:
    """Return the settings for any client that a command opens, directly or through a library.

    Args:
        settings: the global options.
        default_ms: the command's timeout without `--timeout`. None selects `DEADLINE_MS`.
        is_service: whether the command runs unattended, and so waits for a broker that does not listen yet.
    """
    usual = ClientSettings()
    timeout_ms = settings.timeout_ms or default_ms or (usual.deadline_ms if is_service else DEADLINE_MS)
    return ClientSettings(
        deadline_ms=timeout_ms,
        request_timeout_ms=timeout_ms,
        connect_timeout_ms=min(timeout_ms, usual.connect_timeout_ms),
        fetch_wait_ms_max=min(timeout_ms // 4, usual.fetch_wait_ms_max),  # an idle fetch must end before the deadline
        first_connection_ms=None if settings.timeout_ms or is_service else FIRST_CONNECTION_MS,
        properties=client_properties(settings),
    )


def open_client(settings: Settings, *, default_ms: int | None = None, option: str = "--bootstrap") -> Client:
    """Return a client of the bootstrap broker. Use it as an async context manager."""
    return connect(broker_url(settings, option=option), client_settings(settings, default_ms=default_ms))


def run_with_client[Result](
    settings: Settings, work: Callable[[Client], Awaitable[Result]], *, default_ms: int | None = None
) -> Result:
    """Connect to the bootstrap broker, return the result of `work(client)`, and close the client.

    Raises:
        ExactlogError: the address is invalid, or the operation failed.
    """

    async def run() -> Result:
        _cancel_on_sigterm()
        async with open_client(settings, default_ms=default_ms) as client:
            return await work(client)

    try:
        with _keeping_sigterm_handler():  # asyncio resets it to the default
            return asyncio.run(run())
    except asyncio.CancelledError:
        raise KeyboardInterrupt from None


@contextlib.contextmanager
def interrupted_by_sigterm() -> Iterator[None]:
    """Make SIGTERM raise `KeyboardInterrupt`, so that a blocking command removes its temporary files."""

    def interrupt(*_: object) -> None:
        signal.signal(signal.SIGTERM, signal.SIG_IGN)  # `timeout` sends it twice, which would end the cleanup.
        raise KeyboardInterrupt

    with _keeping_sigterm_handler():
        with contextlib.suppress(ValueError):  # not the main thread
            signal.signal(signal.SIGTERM, interrupt)
        yield


@contextlib.contextmanager
def _keeping_sigterm_handler() -> Iterator[None]:
    previous = signal.getsignal(signal.SIGTERM)
    try:
        yield
    finally:
        if previous is not None and signal.getsignal(signal.SIGTERM) != previous:
            with contextlib.suppress(ValueError):  # not the main thread
                signal.signal(signal.SIGTERM, previous)


def _cancel_on_sigterm() -> None:
    """Make SIGTERM cancel the command as Ctrl-C does, so that a consumer leaves its group cleanly."""
    task = asyncio.current_task()
    assert task is not None, "a command runs in a task"
    with contextlib.suppress(NotImplementedError, RuntimeError, ValueError):  # Windows, or not the main thread
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, task.cancel)
