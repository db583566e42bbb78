"""Writes responses to a transport with few system calls and without copying large buffers."""

import asyncio
from collections.abc import Sequence
from typing import Final

type Part = bytes | bytearray | memoryview

JOIN_BYTES_MAX: Final = 16 * 1024  # below this size, a copy is cheaper than another system call or vector entry


def write_parts(
    transport: asyncio.WriteTransport, parts: Sequence[Part], *, byte_count: int, is_vectored: bool
) -> None:
    """Write all parts in order.

    Args:
        transport: the destination.
        parts: byte strings or byte-format views. The transport may keep them, so do not modify them afterwards.
        byte_count: their total size.
        is_vectored: whether to call `transport.writelines`, which passes several buffers to one system call.
    """
    if byte_count < JOIN_BYTES_MAX:
        transport.write(b"".join(parts))
        return
    chunks = join_small_parts(parts)
    if is_vectored and len(chunks) > 1:
        transport.writelines(chunks)
        return
    for chunk in chunks:
        transport.write(chunk)


def join_small_parts(parts: Sequence[Part]) -> list[Part]:
    """Join adjacent parts that are smaller than `JOIN_BYTES_MAX`, and leave larger parts uncopied."""
    chunks: list[Part] = []
    small: list[Part] = []
    for part in parts:
        if len(part) < JOIN_BYTES_MAX:
            small.append(part)
            continue
        if small:
            chunks.append(b"".join(small))
            small = []
        chunks.append(memoryview(part))  # after a partial send, the transport can slice a view without copying
    if small:
        chunks.append(b"".join(small))
    return chunks
