"""The handled records that wait for their transaction, and their output."""

from collections.abc import Awaitable, Generator, Iterable, Mapping
from typing import Any, Final, TypeAlias

from exactlog.core.model.errors import ConfigError

Data: TypeAlias = bytes | str | None
Output: TypeAlias = tuple[str, Data, Data, int, int, list[tuple[str, Data]] | None]
"""A topic, value, key, partition, timestamp and headers. It is a plain tuple, because one is built for each record."""

ANY_PARTITION: Final = -1
CURRENT_TIME: Final = 0
_DATA_TYPES: Final[tuple[type, ...]] = (bytes, str, type(None))


class _Done:
    def __await__(self) -> Generator[None, None, None]:
        yield from ()


SENT: Final = _Done()


class ProcessorTransaction:
    """Collects the output of one call of a handler. The output is discarded if the handler raises an exception."""

    __slots__ = ("_late_sends", "_outputs", "_size_bytes")

    def __init__(self) -> None:
        self._outputs: list[Output] = []
        self._size_bytes = 0
        self._late_sends: list[ConfigError] | None = None  # set when the handler has returned

    def send(
        self,
        topic: str,
        value: Data = None,
        *,
        key: Data = None,
        headers: Mapping[str, Data] | Iterable[tuple[str, Data]] | None = None,
        partition: int | None = None,
        timestamp_ms: int | None = None,
    ) -> Awaitable[None]:
        """Add a record, which commits together with the input's offset. It never blocks, so `await` is optional.

        Raises:
            TypeError: the value or the key is not bytes, text or None.
            ConfigError: the handler has already returned. This also stops the processor.
        """
        if self._late_sends is not None:
            error = ConfigError(
                f"cannot send to {topic}, because the handler that got this transaction has returned",
                hint="Wait for the handler's tasks and threads before it returns.",
            )
            self._late_sends.append(error)
            raise error
        if not isinstance(value, _DATA_TYPES) or not isinstance(key, _DATA_TYPES):
            raise TypeError(
                f"a record's value and key must be bytes, text or None, not {type(value).__name__} and "
                f"{type(key).__name__}; serialize them first"
            )
        pairs: Any = None
        if headers is not None:
            pairs = list(headers.items() if isinstance(headers, Mapping) else headers)
        if partition is None:
            partition = ANY_PARTITION
        self._outputs.append((topic, value, key, partition, timestamp_ms or CURRENT_TIME, pairs))
        if value:
            self._size_bytes += len(value)
        return SENT


Handled: TypeAlias = tuple[Any, int, list[Output]]
"""A consumed message, the offset to commit for it, and its output."""
