"""Evaluates the conditions of direct appends, from the keys that recent direct appends have written.

A partition's *window* is the range of offsets at its end that hold only direct appends with declared keys. Inside it,
the broker knows whether a key has been written since a given offset. Any other append empties the window, and so does a
restart, because windows are kept only in memory. A condition that reaches back before the window fails, and its writer
reads the log instead.
"""

from collections import OrderedDict
from collections.abc import Sequence
from hashlib import blake2b
from typing import Final, NamedTuple

from exactlog.core.model.limits import WINDOW_KEYS_MAX
from exactlog.core.protocol.messages.produce import NO_NUMBER, KeyCondition

_DIGEST_BYTES: Final = 48


class Window:
    """The window of one partition.

    Attributes:
        token: a random number that identifies this window. Offsets mean the same only while it stays the same.
        start: the first offset of the window.
        end: the offset after it.
    """

    __slots__ = ("end", "start", "token")

    def __init__(self, token: int, end: int) -> None:
        self.token = token
        self.start = self.end = end

    def reach(self, end: int) -> None:
        """Follow the partition to its end offset. Records of unknown keys empty the window."""
        if end != self.end:
            self.start = self.end = end


class _LastWrite(NamedTuple):
    batch_end: int
    last_number: int


class KeyWindows:
    """The last write of each key in the windows of all partitions. At the limit, the oldest writes leave theirs."""

    def __init__(self, keys_max: int = WINDOW_KEYS_MAX) -> None:
        self._keys_max = keys_max
        self._writes: OrderedDict[tuple[Window, bytes], _LastWrite] = OrderedDict()  # oldest first

    def evaluate(self, window: Window, keys: Sequence[KeyCondition], *, may_renumber: bool) -> list[int] | None:
        """Return how far each key's sequence numbers must be raised, or None if a condition fails."""
        shifts = []
        for condition in keys:
            if not window.start <= condition.unchanged_since <= window.end:
                return None
            last = self._writes.get((window, _bounded(condition.key)))
            # The whole batch counts, because a writer may have read only the part of it before this key's record.
            if last is None or last.batch_end <= condition.unchanged_since:
                shifts.append(0)
            elif may_renumber and NO_NUMBER < condition.first_number <= last.last_number:
                shifts.append(last.last_number + 1 - condition.first_number)
            else:
                return None
        return shifts

    def add(self, window: Window, keys: Sequence[KeyCondition], shifts: Sequence[int], *, end: int) -> None:
        """Extend a window by a batch that ends at `end` and has only these keys."""
        window.end = end
        writes = self._writes
        for condition, shift in zip(keys, shifts, strict=True):
            name = (window, _bounded(condition.key))
            writes[name] = _LastWrite(end, condition.last_number + shift)
            writes.move_to_end(name)
        while len(writes) > self._keys_max:
            (oldest, _), write = writes.popitem(last=False)
            oldest.start = max(oldest.start, write.batch_end)


def _bounded(key: bytes) -> bytes:
    return key if len(key) < _DIGEST_BYTES else blake2b(key, digest_size=_DIGEST_BYTES).digest()
