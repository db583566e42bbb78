"""Reserves ports for servers that cannot listen on port 0, because their address must be known before they start."""

import atexit
import socket
import sys


def reserve_ports(count: int) -> list[int]:
    """Return distinct loopback ports that the kernel assigns to no other socket until this process exits.

    Each port stays bound to a socket that never listens. Linux lets a server with SO_REUSEADDR listen on it anyway,
    also after a restart. Other systems do not, so there the ports are only free at the time of the call.
    """
    holders = [socket.socket() for _ in range(count)]
    for holder in holders:
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        holder.bind(("127.0.0.1", 0))
    ports = [holder.getsockname()[1] for holder in holders]
    for holder in holders:
        if sys.platform == "linux":
            atexit.register(holder.close)
        else:
            holder.close()
    return ports
