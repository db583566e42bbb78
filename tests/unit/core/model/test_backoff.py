"""Exponential backoff."""

from itertools import islice

from exactlog.core.model.backoff import Backoff


def test_pauses_double_up_to_the_longest():
    assert list(islice(Backoff(first=0.5, longest=3).pauses(), 5)) == [0.5, 1, 2, 3, 3]


def test_pause_after_a_long_outage_does_not_overflow():
    assert Backoff(first=0.5, longest=3).pause_after(1_000_000) == 3


def test_limit_also_shortens_the_first_pause():
    assert list(islice(Backoff(first=5, longest=3).pauses(), 2)) == [3, 3]
