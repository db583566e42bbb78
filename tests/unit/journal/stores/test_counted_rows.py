"""Limiting a read to the rows that the head row declares valid."""

import pytest
from msgspec.structs import replace

from exactlog.core.journal.keys import LogPosition, SeqRange
from exactlog.core.journal.rows import HeadRow
from exactlog.journal.stores.counted_rows import range_within

HEAD = HeadRow(place=LogPosition(0, 0), segment_size=2, seq_nr=7, delete_to=2, created_ms=0, updated_ms=0)


@pytest.mark.parametrize(
    ("asked", "within"),
    [
        ((1, 2**63 - 1), (3, 7)),
        ((1, 3), (3, 3)),
        ((7, 7), (7, 7)),
        ((4, 5), (4, 5)),
        ((1, 2), None),
        ((8, 9), None),
    ],
)
def test_range_is_limited_to_undeleted_events(asked, within):
    assert range_within(HEAD, SeqRange(*asked)) == (within and SeqRange(*within))


def test_fully_deleted_journal_has_no_range():
    for delete_to in (7, 9):
        assert range_within(replace(HEAD, delete_to=delete_to), SeqRange(1, 100)) is None


def test_range_starts_at_one_when_nothing_is_deleted():
    assert range_within(replace(HEAD, delete_to=None), SeqRange(1, 100)) == SeqRange(1, 7)
