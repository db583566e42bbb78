"""Measure when a broker first responds. A plain socket is used, because a client's backoff would distort the time."""

import os
import socket
import struct
import time
from pathlib import Path
from typing import NamedTuple

API_VERSIONS = 18
METADATA = 3
RESPONSES = (0, 35)  # NONE and UNSUPPORTED_VERSION both show that the broker responds
POLL_SECONDS = 0.01
_CLOCK_BOOTTIME = 7  # Linux's number, whose name some builds of Python lack


class StartTimes(NamedTuple):
    """Milliseconds from the start of a process to its first responses."""

    api_versions_ms: int
    metadata_ms: int


class NoResponseError(Exception):
    """The broker exited or did not respond in time."""


def wait_for_metadata(port: int, *, pid: int, timeout_seconds: float = 120) -> StartTimes:
    """Wait until the broker in process `pid` lists a broker in its Metadata response on 127.0.0.1.

    Raises:
        NoResponseError: the wait timed out, or the process exited.
    """
    born = birth_time(pid)
    deadline = time.monotonic() + timeout_seconds
    api_versions_at = None
    while time.monotonic() < deadline:
        if not _is_running(pid):
            raise NoResponseError(f"process {pid} is gone")
        try:
            if api_versions_at is None and _error_code(_call(port, API_VERSIONS)) in RESPONSES:
                api_versions_at = time.time()
            brokers = struct.unpack_from(">i", _call(port, METADATA, struct.pack(">i", 0)), 4)[0]
            if brokers > 0:
                responded_at = api_versions_at or time.time()
                return StartTimes(round((responded_at - born) * 1000), round((time.time() - born) * 1000))
        except OSError, struct.error:
            pass  # not listening yet, or the connection closed early, so retry
        time.sleep(POLL_SECONDS)
    raise NoResponseError(f"no Metadata answer from port {port} in {timeout_seconds:g} s")


def birth_time(pid: int) -> float:
    """Return the start time of a process in seconds since 1970, accurate to 10 ms."""
    stat = Path(f"/proc/{pid}/stat").read_text()
    ticks = int(stat.rsplit(")", 1)[1].split()[19])
    age = time.clock_gettime(_CLOCK_BOOTTIME) - ticks / os.sysconf("SC_CLK_TCK")
    return time.time() - age


def resident_mb(pid: int) -> float:
    """Return the resident set size of a process, in MB (1e6 bytes)."""
    stat = Path(f"/proc/{pid}/stat").read_text()
    pages = int(stat.rsplit(")", 1)[1].split()[21])
    return pages * os.sysconf("SC_PAGE_SIZE") / 1e6


def peak_mb(pid: int) -> float:
    """Return the largest resident set size that a process has had, in MB."""
    kib = Path(f"/proc/{pid}/status").read_text().partition("VmHWM:")[2].split()[0]
    return int(kib) * 1024 / 1e6


def _is_running(pid: int) -> bool:
    try:
        state = Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()[0]
    except OSError:
        return False
    return state != "Z"


def _call(port: int, api_key: int, body: bytes = b"") -> bytes:
    """Send one version 0 request on a new connection, and return the response, starting at its correlation id."""
    with socket.create_connection(("127.0.0.1", port), timeout=1) as connection:
        connection.settimeout(3)
        client_id = b"probe"
        frame = struct.pack(">hhih", api_key, 0, 7, len(client_id)) + client_id + body
        connection.sendall(struct.pack(">i", len(frame)) + frame)
        size = struct.unpack(">i", _receive(connection, 4))[0]
        return _receive(connection, size)


def _receive(connection: socket.socket, size: int) -> bytes:
    received = bytearray()
    while len(received) < size:
        chunk = connection.recv(size - len(received))
        if not chunk:
            raise ConnectionError("closed")
        received += chunk
    return bytes(received)


def _error_code(response: bytes) -> int:
    return int(struct.unpack_from(">h", response, 4)[0])
