"""The order in which the calls of one partition may start, if several can run at the same time.

The calls of one key form a chain, and only the first unfinished call of a chain may start. A record without a key is a
chain of its own. Among the calls that may start, the oldest goes first, because no offset can commit past it.

For the keys `a b a c`, the calls 0, 1 and 3 may start immediately, and call 2 when call 0 has finished.
"""

from collections import deque
from dataclasses import dataclass
from heapq import heappop, heappush


@dataclass(eq=False, slots=True)
class Call[Item]:
    """The call for one record, including its retries.

    Attributes:
        number: grows with the record's offset.
        output_bytes: None until the call has finished.
        successor: the next call of the same key.
        final_error: the error of a record that has used its retries, and cannot become a dead letter.
    """

    item: Item
    number: int
    key: bytes | None
    input_bytes: int
    output_bytes: int | None = None
    successor: Call[Item] | None = None
    final_error: BaseException | None = None


class CallOrder[Item]:
    """A partition's calls from the oldest unfinished one on, and the sizes of their input and output."""

    def __init__(self) -> None:
        self.input_bytes = 0
        self.output_bytes = 0
        self._calls: deque[Call[Item]] = deque()
        self._startable: list[tuple[int, Call[Item]]] = []  # a heap
        self._newest_of_key: dict[bytes, Call[Item]] = {}

    def add(self, call: Call[Item]) -> None:
        self._calls.append(call)
        self.input_bytes += call.input_bytes
        if call.key in self._newest_of_key:
            self._newest_of_key[call.key].successor = call
        else:
            self.allow(call)
        if call.key is not None:
            self._newest_of_key[call.key] = call

    def allow(self, call: Call[Item]) -> None:
        """Let a call start. A failed call is allowed again, and its successor keeps waiting."""
        heappush(self._startable, (call.number, call))

    def peek(self) -> Call[Item] | None:
        return self._startable[0][1] if self._startable else None

    def take(self) -> Call[Item]:
        return heappop(self._startable)[1]

    def finish(self, call: Call[Item], output_bytes: int) -> None:
        call.output_bytes = output_bytes
        self.output_bytes += output_bytes
        if call.successor is not None:
            self.allow(call.successor)
            call.successor = None  # a traceback that refers to this call must not keep all later ones in memory
        elif call.key is not None:
            del self._newest_of_key[call.key]
        while self._calls and (released := self._calls[0].output_bytes) is not None:
            self.input_bytes -= self._calls.popleft().input_bytes
            self.output_bytes -= released
