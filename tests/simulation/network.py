"""Connections to the broker that delay and lose messages.

As with TCP, a connection delivers its bytes in order, and those that were sent before a close still arrive. So a
request can reach the broker after its retry on another connection.
"""

import asyncio
from collections import deque
from contextvars import Context

from tests.simulation.world import is_undisturbed

_END = None


class Network:
    """Takes over the connections of the running loop. In real time, other threads connect through a real socket."""

    def __init__(self, world):
        self._world = world
        self._loop = asyncio.get_running_loop()
        self._create_server = self._loop.create_server
        self.before_delivery = lambda: None  # lets a checker copy records before a request deletes them
        self._accept = None
        self._accepted = []
        self._loop.create_server = self._listen
        self._loop.create_connection = self._connect
        self._loop.start_tls = self._reject_tls

    def cut(self):
        """Close the broker's side of all connections, and refuse new ones until it listens again."""
        self.before_delivery()  # responses that are on their way still arrive
        self._accept = None
        while self._accepted:
            self._accepted.pop().close()

    def join(self, protocol, *, is_reliable):
        """Connect a client's protocol to the broker, and return the client's transport."""
        if self._accept is None:
            raise ConnectionRefusedError("the broker is down")
        world = None if is_reliable else self._world
        client = _End(self, protocol, world, "request")
        server = _End(self, self._accept(), world, "response")
        client.peer = server
        server.peer = client
        self._accepted.append(server)
        server.protocol.connection_made(server)
        protocol.connection_made(client)
        return client

    async def _listen(self, accept, **options):
        self._accept = accept
        if self._world.is_real_time:
            return await self._create_server(lambda: _Socket(self), **options)
        return _Listener()

    async def _connect(self, new_protocol, *_):
        protocol = new_protocol()
        return self.join(protocol, is_reliable=is_undisturbed.get()), protocol

    async def _reject_tls(self, *_, **__):
        raise ConnectionResetError("the broker has no TLS")  # a client probes for it after a lost handshake


class _Listener:
    async def start_serving(self):
        pass

    def close(self):
        pass


class _End(asyncio.Transport):
    """One end of a connection. Without a world, it is instant and reliable."""

    def __init__(self, network, protocol, world, point):
        super().__init__({"peername": ("127.0.0.1", 0)})
        self.protocol = protocol
        self.peer = None
        self._network = network
        self._world = world
        self._point = point
        self._loop = asyncio.get_running_loop()
        self._context = Context()  # the receiver must not inherit the sender's variables
        self._sent = deque()
        self._last_arrival = 0.0
        self._is_closed = False

    def write(self, data):
        if self._is_closed:
            return
        if self._world is None or not self._world.is_lost(self._point):
            self._send(bytes(data))
            return
        if self._world.chance(0.5):
            self._last_arrival = max(self._last_arrival, self._loop.time() + self._world.random.random() * 0.3)
            self._send(bytes(data))
        self.close()

    def close(self):
        if not self._is_closed:
            self._is_closed = True
            self._send(_END)
            self._loop.call_soon(self.protocol.connection_lost, None)

    abort = write_eof = close

    def is_closing(self):
        return self._is_closed

    def get_write_buffer_size(self):
        return 0

    def set_write_buffer_limits(self, high=None, low=None):
        pass

    def pause_reading(self):
        pass

    def resume_reading(self):
        pass

    def _send(self, data):
        delay = 0 if self._world is None else self._world.delay(self._point) + self._world.outage_left_s("network")
        self._last_arrival = max(self._last_arrival, self._loop.time() + delay)
        self._sent.append(data)
        self._loop.call_at(self._last_arrival, self._deliver, context=self._context)

    def _deliver(self):
        self._network.before_delivery()
        data = self._sent.popleft()
        receiver = self.peer.protocol
        if data is _END:
            self.peer.close()
        elif isinstance(receiver, asyncio.BufferedProtocol):
            while data and not self.peer.is_closing():
                buffer = receiver.get_buffer(len(data))
                size = min(len(buffer), len(data))
                buffer[:size] = data[:size]
                data = data[size:]
                receiver.buffer_updated(size)
        elif not self.peer.is_closing():
            receiver.data_received(data)


class _Relay(asyncio.Protocol):
    def __init__(self, target):
        self.target = target

    def data_received(self, data):
        if not self.target.is_closing():
            self.target.write(data)

    def connection_lost(self, exc):
        self.target.close()


class _Socket(_Relay):
    """Passes a real socket's bytes through a simulated connection."""

    def __init__(self, network):
        self._network = network

    def connection_made(self, transport):
        try:
            self.target = self._network.join(_Relay(transport), is_reliable=False)
        except ConnectionRefusedError:
            self.target = transport
            transport.close()
