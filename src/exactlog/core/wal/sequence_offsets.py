"""Maps a table's sequences to offsets, run-length encoded.

Entries that are written together have consecutive sequences and offsets, so three numbers describe a run of any length.
Sequences strictly increase. Offsets never decrease, but may repeat, because one record may hold several sequences.
"""

from array import array
from bisect import bisect_right
from collections.abc import Iterator
from typing import NamedTuple


class Run(NamedTuple):
    """`length` consecutive sequences at consecutive offsets."""

    sequence: int
    offset: int
    length: int


class SequenceOffsets:
    """A mapping from sequence to offset that grows at its end and is pruned at its start."""

    __slots__ = ("_lengths", "_offsets", "_sequences")

    def __init__(self) -> None:
        self._sequences = array("Q")
        self._offsets = array("q")
        self._lengths = array("q")

    @classmethod
    def of_runs(cls, runs: tuple[Run, ...]) -> SequenceOffsets:
        """Build the mapping from runs. Raise `ValueError` if they are out of order."""
        found = cls()
        for sequence, offset, length in runs:
            if length < 1 or sequence <= found.last_sequence or offset < found.last_offset:
                raise ValueError(f"the run of {length} from sequence {sequence} at offset {offset} is out of order")
            found._append(sequence, offset, length)
        return found

    def _append(self, sequence: int, offset: int, length: int) -> None:
        self._sequences.append(sequence)
        self._offsets.append(offset)
        self._lengths.append(length)

    @property
    def run_count(self) -> int:
        """The number of runs."""
        return len(self._sequences)

    @property
    def last_sequence(self) -> int:
        """The highest sequence, or 0 if the mapping is empty."""
        return self._sequences[-1] + self._lengths[-1] - 1 if self._sequences else 0

    @property
    def last_offset(self) -> int:
        """The highest offset, or 0 if the mapping is empty."""
        return self._offsets[-1] + self._lengths[-1] - 1 if self._sequences else 0

    def runs(self) -> tuple[Run, ...]:
        """Return the runs in order."""
        return tuple(map(Run, self._sequences, self._offsets, self._lengths, strict=True))

    def remember(self, sequence: int, offset: int, count: int = 1) -> None:
        """Add a run of `count` sequences from this offset on. Sequences at or below the last one are ignored."""
        if not self._sequences:
            self._append(sequence, offset, count)
            return
        next_sequence = self._sequences[-1] + self._lengths[-1]
        if sequence < next_sequence:
            known = next_sequence - sequence
            if known < count:
                self.remember(next_sequence, offset + known, count - known)
            return
        next_offset = self._offsets[-1] + self._lengths[-1]
        if sequence == next_sequence and offset == next_offset:
            self._lengths[-1] += count
        else:
            self._append(sequence, offset, count)

    def forget_below(self, sequence: int) -> None:
        """Remove all sequences below this one."""
        index = bisect_right(self._sequences, sequence) - 1
        if index < 0:
            return
        skip = sequence - self._sequences[index]
        if skip >= self._lengths[index]:
            index, skip = index + 1, 0
        del self._sequences[:index], self._offsets[:index], self._lengths[:index]
        if skip:
            self._sequences[0] += skip
            self._offsets[0] += skip
            self._lengths[0] -= skip

    def offset_from(self, sequence: int) -> int | None:
        """Return the offset of this sequence or of the next higher one, or None if there is none."""
        index = bisect_right(self._sequences, sequence) - 1
        if index >= 0 and (into := sequence - self._sequences[index]) < self._lengths[index]:
            return self._offsets[index] + into
        return self._offsets[index + 1] if index + 1 < len(self._sequences) else None

    def first_sequence_from(self, offset: int) -> int | None:
        """Return the first sequence at or after this offset, or None if there is none."""
        for run in self.runs():
            if run.offset + run.length > offset:
                return run.sequence + max(0, offset - run.offset)
        return None

    def __iter__(self) -> Iterator[tuple[int, int]]:
        for sequence, offset, length in self.runs():
            for step in range(length):
                yield sequence + step, offset + step

    def __len__(self) -> int:
        return sum(self._lengths)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, SequenceOffsets) and tuple(self) == tuple(other)

    __hash__ = None  # type: ignore[assignment]

    def __repr__(self) -> str:
        return f"SequenceOffsets({list(self.runs())!r})"
