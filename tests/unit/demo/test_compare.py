"""The demo's comparison of received records with sent records."""

from demo.flight_table import Flight
from exactlog.demo.counts import Comparison, compare

A, B, C = Flight(b"a", b"1"), Flight(b"a", b"2"), Flight(None, b"1")


def test_record_order_is_ignored() -> None:
    assert compare([A, B, B, C], [B, C, B, A]) == Comparison(duplicates=0, missing=0, unexpected=0)


def test_record_received_too_many_times_is_a_duplicate() -> None:
    assert compare([A, B], [A, B, B, B]) == Comparison(duplicates=2, missing=0, unexpected=0)


def test_record_received_too_few_times_is_missing() -> None:
    assert compare([A, B, B], [B]) == Comparison(duplicates=0, missing=2, unexpected=0)


def test_record_with_another_key_is_unexpected() -> None:
    assert compare([A], [C]) == Comparison(duplicates=0, missing=1, unexpected=1)
