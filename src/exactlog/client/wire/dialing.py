"""Opens a TCP connection to the first address of a name that responds.

asyncio tries a name's addresses one after another, so a silent one uses up the caller's whole timeout. Its
`happy_eyeballs_delay` would solve that, but uvloop lacks it. Here each address gets a head start, and its attempt then
continues while the next one begins (RFC 8305). So a distant broker still has the whole timeout.
"""

import asyncio
import ipaddress
import socket
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from exactlog.client.wire.addresses import Address
from exactlog.concurrency.held_tasks import start_task

HEAD_START_S: Final = 0.25

type Stream = tuple[asyncio.StreamReader, asyncio.StreamWriter]


async def open_stream(address: Address) -> Stream:
    """Connect, without a time limit. Raise `OSError` if every address fails."""
    hosts = await _resolve(address)
    if len(hosts) == 1:
        return await asyncio.open_connection(hosts[0], address.port)
    attempts: list[asyncio.Task[Stream]] = []
    try:
        winner = await _race(hosts, address.port, attempts)
        attempts.remove(winner)
        return winner.result()
    finally:
        for attempt in attempts:
            attempt.cancel()
            attempt.add_done_callback(_discard)


def clearest_error(errors: Sequence[BaseException]) -> BaseException:
    """Choose among the errors of a name's addresses. A refusal says more than a family without a route does."""
    return next((error for error in errors if isinstance(error, ConnectionRefusedError)), errors[0])


async def _resolve(address: Address) -> list[str]:
    with suppress(ValueError):
        ipaddress.ip_address(address.host)
        return [address.host]
    found = await asyncio.get_running_loop().getaddrinfo(address.host, address.port, type=socket.SOCK_STREAM)
    numeric = socket.NI_NUMERICHOST | socket.NI_NUMERICSERV  # needs no lookup, and keeps the scope of an IPv6 address
    return list(dict.fromkeys(socket.getnameinfo(target, numeric)[0] for *_, target in found))


async def _race(hosts: Sequence[str], port: int, attempts: list[asyncio.Task[Stream]]) -> asyncio.Task[Stream]:
    """Return the first attempt that succeeds. Each one is added to `attempts`, so that the caller can end the rest."""
    while True:
        if len(attempts) < len(hosts):
            attempts.append(start_task(asyncio.open_connection(hosts[len(attempts)], port)))
        has_more = len(attempts) < len(hosts)
        if running := [attempt for attempt in attempts if not attempt.done()]:
            await asyncio.wait(running, timeout=HEAD_START_S if has_more else None, return_when=asyncio.FIRST_COMPLETED)
        errors = []
        for attempt in filter(asyncio.Task.done, attempts):
            if (error := attempt.exception()) is None:
                return attempt
            errors.append(error)
        if len(errors) == len(hosts):
            raise clearest_error(errors)


def _discard(attempt: asyncio.Task[Stream]) -> None:
    if not attempt.cancelled() and attempt.exception() is None:
        attempt.result()[1].transport.abort()
