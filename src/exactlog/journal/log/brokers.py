"""Turns the URL of a log into a client factory, and starts an embedded broker if the URL asks for one."""

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from functools import partial
from typing import TypeAlias

from msgspec import Struct

from exactlog.client.adapters import connect
from exactlog.client.ports import Client, ClientSettings
from exactlog.node.direct_log import DirectLog
from exactlog.node.log_url import AtBrokers, parse_log_url, start_own_broker, stop_own_broker

Connect: TypeAlias = Callable[[], Client]
"""Creates a client with its own connections, so that its long fetches do not delay other clients."""


class EmbeddedBrokers(Struct, frozen=True):
    """The client factory of a broker on this event loop, which also allows direct appends."""

    connect: Connect
    direct: DirectLog

    def __call__(self) -> Client:
        return self.connect()


@asynccontextmanager
async def open_brokers(url: str, settings: ClientSettings | None = None) -> AsyncIterator[Connect]:
    """Yield a client factory that is valid until the context ends.

    `kafka://HOST:PORT` is any Kafka-compatible broker. `embedded:DIRECTORY` starts a broker on this event loop, and
    `memory:` starts one that stores nothing on disk.

    Raises:
        ClientUrlError: the URL is malformed.
        DirectoryLockedError: another process has the directory open.
    """
    location = parse_log_url(url, what="the event journal's log")
    if isinstance(location, AtBrokers):
        yield partial(connect, location.url, settings)
        return
    node = await start_own_broker(location, config_source="the URL of the log")
    try:
        yield EmbeddedBrokers(partial(connect, f"kafka://{node.bootstrap_servers}", settings), DirectLog(node))
    finally:
        await stop_own_broker(node)
