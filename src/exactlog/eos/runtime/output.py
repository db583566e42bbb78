"""A record that waits to be sent."""

from collections.abc import Iterable
from typing import Final, TypeAlias

Data: TypeAlias = bytes | str | None
Output: TypeAlias = tuple[str, Data, Data, int, int, list[tuple[str, Data]] | None]
"""A topic, value, key, partition, timestamp and headers. It is a plain tuple, because one is built for each record."""

ANY_PARTITION: Final = -1
CURRENT_TIME: Final = 0


def output_bytes(output: Output) -> int:
    _, value, key, _, _, headers = output
    return size_of([value, key], headers)


def size_of(parts: list[object], headers: Iterable[Iterable[object]] | None) -> int:
    for header in headers or ():
        parts += header
    return sum(len(part) for part in parts if isinstance(part, bytes | str))
