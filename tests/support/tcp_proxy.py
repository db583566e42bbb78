"""A local TCP proxy that simulates a network partition.

While the network is cut, no bytes pass and no connection fails, as with dropped packets: connections stay open, new
ones are accepted, and bytes are held. When it is healed, the held bytes are delivered late.
"""

import socket
import threading
from contextlib import suppress

CHUNK_BYTES = 65_536


class TcpProxy:
    """A context manager that forwards connections to a local port.

    Attributes:
        port: the port on which the proxy listens.
        target_port: the destination port. It may be set at any time before the first connection.
    """

    def __init__(self, target_port=0):
        self.target_port = target_port
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.port = self._listener.getsockname()[1]
        self._is_whole = threading.Event()
        self._is_whole.set()
        self._is_ending = False
        self._sockets = []
        self._threads = []
        self._start(self._accept)

    @property
    def address(self):
        """The proxy's address, for a client's `bootstrap.servers`."""
        return f"127.0.0.1:{self.port}"

    def __enter__(self):
        return self

    def __exit__(self, *error):
        self.close()

    def cut(self):
        """Stop forwarding bytes."""
        self._is_whole.clear()

    def heal(self):
        """Deliver the held bytes and resume forwarding."""
        self._is_whole.set()

    def close(self):
        """Close all connections."""
        self._is_ending = True
        self._is_whole.set()
        for found in (self._listener, *self._sockets):
            with suppress(OSError):
                found.shutdown(socket.SHUT_RDWR)
            found.close()
        for thread in self._threads:
            thread.join()

    def _start(self, work, *arguments):
        thread = threading.Thread(target=work, args=arguments, daemon=True)
        self._threads.append(thread)
        thread.start()

    def _accept(self):
        with suppress(OSError):
            while True:
                near, _ = self._listener.accept()
                self._sockets.append(near)
                self._start(self._connect, near)

    def _connect(self, near):
        self._is_whole.wait()
        with suppress(OSError):
            far = socket.create_connection(("127.0.0.1", self.target_port))
            self._sockets.append(far)
            if not self._is_ending:
                self._start(self._pass_on, near, far)
                self._pass_on(far, near)
            return
        near.close()

    def _pass_on(self, source, sink):
        with suppress(OSError):
            while content := source.recv(CHUNK_BYTES):
                self._is_whole.wait()
                sink.sendall(content)
        with suppress(OSError):
            self._is_whole.wait()
            sink.shutdown(socket.SHUT_WR)
