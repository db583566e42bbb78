"""Detects that a peer has closed a connection which is not being read."""

import asyncio
import select
from typing import Final

_PEER_CLOSED: Final[int] = getattr(select, "POLLRDHUP", 0)


def has_hung_up(transport: asyncio.Transport) -> bool:
    """Return whether the peer has closed its side, even if unread bytes precede the end. Only Linux reports that."""
    connection = transport.get_extra_info("socket")
    if not _PEER_CLOSED or connection is None or transport.is_closing():
        return False
    poller = select.poll()
    poller.register(connection.fileno(), _PEER_CLOSED)
    return bool(poller.poll(0))
