"""The sequence bounds of a read, modelled on HoraeDB's ReadBoundary."""

from typing import TypeAlias

from msgspec import Struct

from exactlog.core.wal.errors import InvalidBoundsError
from exactlog.core.wal.limits import SEQUENCE_MAX

SEQUENCE_MIN = 0


class Min(Struct, frozen=True):
    """The lowest possible sequence. As a start, it means no lower bound."""


class Max(Struct, frozen=True):
    """The highest possible sequence. As an end, it means no upper bound."""


class Included(Struct, frozen=True):
    """A bound that includes its sequence."""

    sequence: int


class Excluded(Struct, frozen=True):
    """A bound that excludes its sequence."""

    sequence: int


Bound: TypeAlias = Min | Max | Included | Excluded | type[Min] | type[Max]


class SequenceRange(Struct, frozen=True):
    """The sequences from `first` to `last`, inclusive. It is empty if `last` is lower."""

    first: int
    last: int


def resolve_bounds(start: Bound, end: Bound, *, region: int, table: int) -> SequenceRange:
    """Return the range between two bounds.

    Raises:
        TypeError: an argument is not a bound.
        InvalidBoundsError: the start is above the end, or a bound is outside the possible sequences.
    """

    def invalid(why: str, sequence: int) -> InvalidBoundsError:
        return InvalidBoundsError(
            f"region {region}, table {table}: cannot read from {_shown(start)} to {_shown(end)}: {why}",
            region=region,
            table=table,
            sequence=sequence,
            hint="pass a start at or below the end, such as Included(5), Included(10); Min and Max are open bounds",
        )

    low, high = _sequence(start), _sequence(end)
    for sequence in (low, high):
        if not SEQUENCE_MIN <= sequence <= SEQUENCE_MAX:
            raise invalid(f"there is no sequence {sequence}", sequence)
    if isinstance(start, Excluded) and low == SEQUENCE_MAX:
        raise invalid("the start excludes the highest possible sequence", low)
    if isinstance(end, Excluded) and high == SEQUENCE_MIN:
        raise invalid("the end excludes the lowest possible sequence", high)
    if low > high:
        raise invalid("the start is above the end", low)
    return SequenceRange(low + isinstance(start, Excluded), high - isinstance(end, Excluded))


def _sequence(bound: Bound) -> int:
    match bound:
        case Included(sequence) | Excluded(sequence) if hasattr(sequence, "__index__"):
            return sequence
        case _ if bound is Min or isinstance(bound, Min):
            return SEQUENCE_MIN
        case _ if bound is Max or isinstance(bound, Max):
            return SEQUENCE_MAX
        case _:
            raise TypeError(
                f"a bound must be Included(N) or Excluded(N) with an integer, Min or Max, not {bound!r:.80}"
            )


def _shown(bound: Bound) -> str:
    return bound.__name__ if isinstance(bound, type) else repr(bound)
