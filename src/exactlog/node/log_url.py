"""Log URLs, which name running brokers, the directory of an embedded broker, or an in-memory broker."""

import asyncio
import os
from typing import TYPE_CHECKING

from msgspec import Struct

from exactlog.client.adapters import ClientUrlError, names_brokers
from exactlog.concurrency.cancellation import run_to_end
from exactlog.core.model.errors import DirectoryLockedError
from exactlog.user_paths import user_path

if TYPE_CHECKING:
    from exactlog.node.node import Node


class AtBrokers(Struct, frozen=True):
    """`HOST:PORT` or `kafka://HOST:PORT`: running brokers. `url` has the scheme, and `connect` checks it."""

    url: str


class InDirectory(Struct, frozen=True):
    """`embedded:DIRECTORY`: a broker in this process, with that data directory."""

    directory: str


class InMemory(Struct, frozen=True):
    """`memory:`: a broker in this process that stores nothing on disk."""


type LogLocation = AtBrokers | InDirectory | InMemory


def parse_log_url(url: str, *, what: str) -> LogLocation:
    """Parse a log URL. `what` names the thing that is being opened, for the error message.

    Raises:
        ClientUrlError: the URL is not a log URL.
    """
    scheme, separator, rest = url.partition(":")
    match scheme:
        case "memory" if separator and not rest:
            return InMemory()
        case "embedded" if rest:
            return InDirectory(str(user_path(rest)))
        case _ if names_brokers(url):
            return AtBrokers("kafka://" + url.removeprefix("kafka://"))
        case _:
            raise ClientUrlError(
                f"{url} is not a valid URL for {what}",
                hint="use HOST:PORT, kafka://HOST:PORT, embedded:DIRECTORY or memory:",
            )


async def start_own_broker(location: InDirectory | InMemory, *, config_source: str) -> "Node":
    """Start an embedded broker on this event loop, on a free port. A missing data directory is created.

    Args:
        location: where the broker stores its topics.
        config_source: the source that configuration errors name.

    Raises:
        DirectoryLockedError: another process has the directory open.
    """
    from exactlog.node.config import load_config  # noqa: PLC0415  slow to import, and rarely needed
    from exactlog.node.node import Node  # noqa: PLC0415

    storage = ("data.dir", location.directory) if isinstance(location, InDirectory) else ("in.memory", "true")
    node = Node(load_config(overrides=[storage, ("port", "0")], overrides_from=config_source))
    try:
        await node.start()
    except DirectoryLockedError as error:
        if error.owner_pid == os.getpid():  # as when a notebook's cell runs twice
            error.hint = "this process has it open: use that handle, or close() it first"
        raise
    return node


async def stop_own_broker(node: "Node") -> None:
    """Stop an embedded broker, even if the caller is cancelled. It unlocks its directory after its last write."""

    async def stop() -> None:
        try:
            await node.stop()
        except asyncio.CancelledError:  # an event loop cancels all its tasks when it ends
            node.kill()
            raise

    await run_to_end(stop())
