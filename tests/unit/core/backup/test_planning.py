import random

import pytest

from exactlog.core.backup.backup_format import Extent, print_data_name
from exactlog.core.backup.planning import LARGE_EXTENT_BYTES, count_kept, find_unneeded, find_unusable

WRITER = "0123456789abcdef"


@pytest.mark.parametrize("largest", [100, 10_000, 1_000_000, 6_000_000])
def test_growing_file_has_few_small_extents_and_is_uploaded_a_few_times(largest):
    chance, sizes, uploaded = random.Random(largest), [], 0
    for _ in range(5_000):
        added = chance.randint(1, largest)
        kept = count_kept(sizes, added)
        assert all(size < LARGE_EXTENT_BYTES for size in sizes[kept:])
        sizes[kept:] = [sum(sizes[kept:]) + added]
        uploaded += sizes[-1]
        assert sum(size < LARGE_EXTENT_BYTES for size in sizes[-40:]) <= 24
    assert uploaded <= (3 if largest >= 1_000_000 else 10) * sum(sizes)


def test_file_that_has_not_grown_is_not_uploaded_again():
    assert count_kept([1] * 20, 0) == 20


def test_unneeded_objects_exclude_needed_newer_and_unknown_ones():
    needed, dropped, own, newer = (print_data_name(number, WRITER, index) for index, number in enumerate([1, 1, 5, 6]))
    names = [needed, dropped, own, newer, "README"]
    assert find_unneeded(names, oldest_kept=5, needed={needed}) == [dropped, own]


def test_unusable_objects_are_the_missing_truncated_and_sparse_ones():
    sizes = {"truncated": 50, "sparse": 1_000_000, "full": 1_000_000, "tiny": 1_000}
    extents = [Extent(name, 0, 100, 0) for name in ("missing", "truncated", "sparse", "tiny")]
    assert find_unusable([*extents, Extent("full", 0, 400_000, 0)], sizes) == ({"missing", "truncated"}, {"sparse"})
