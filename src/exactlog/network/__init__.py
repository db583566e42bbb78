"""The TCP server. It splits a byte stream into frames and sends the responses in request order.

A frame is a 4-byte big-endian size followed by that many bytes. A `FrameHandler` interprets the contents.
"""

from exactlog.network.connection import Connection, FrameHandler, Peer, RequestSource
from exactlog.network.limits import NetworkLimits
from exactlog.network.reply import Reply
from exactlog.network.server import ListenError, TcpServer

__all__ = ["Connection", "FrameHandler", "ListenError", "NetworkLimits", "Peer", "Reply", "RequestSource", "TcpServer"]
