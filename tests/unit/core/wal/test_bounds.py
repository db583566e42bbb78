"""The bounds of a read."""

import pytest

from exactlog.core.wal.bounds import Excluded, Included, Max, Min, SequenceRange, resolve_bounds
from exactlog.core.wal.errors import InvalidBoundsError

HIGHEST = 2**64 - 1


@pytest.mark.parametrize(
    ("start", "end", "first", "last"),
    [
        (Min, Max, 0, HIGHEST),
        (Min(), Max(), 0, HIGHEST),
        (Included(3), Included(7), 3, 7),
        (Excluded(3), Included(7), 4, 7),
        (Included(3), Excluded(7), 3, 6),
        (Excluded(3), Excluded(7), 4, 6),
        (Included(3), Included(3), 3, 3),
        (Excluded(3), Excluded(4), 4, 3),
        (Min, Excluded(1), 0, 0),
    ],
)
def test_bounds_resolve_to_a_range(start, end, first, last):
    assert resolve_bounds(start, end, region=1, table=2) == SequenceRange(first, last)


@pytest.mark.parametrize(
    ("start", "end", "told"),
    [
        (Included(8), Included(7), "above the end"),
        (Max, Min, "above the end"),
        (Excluded(HIGHEST), Max, "highest"),
        (Min, Excluded(0), "lowest"),
        (Included(-1), Max, "no sequence -1"),
        (Min, Included(2**64), "no sequence"),
    ],
)
def test_invalid_bounds_are_rejected(start, end, told):
    with pytest.raises(InvalidBoundsError, match=f"region 1, table 2.*{told}") as rejected:
        resolve_bounds(start, end, region=1, table=2)
    assert (rejected.value.region, rejected.value.table) == (1, 2)
