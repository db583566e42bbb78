"""A task joins and splits its rows within limits in bytes, and keeps their order."""

import pyarrow as pa
import pytest

from exactlog.pipeline.write.pieces import JOINED_BYTES_MAX, PIECE_BYTES, joined, split


@pytest.mark.parametrize(("piece_count", "limit"), [(2, 2 * PIECE_BYTES), (400, JOINED_BYTES_MAX)])
def test_batches_are_joined_up_to_the_limit(piece_count, limit):
    batches = [pa.record_batch({"value": [bytes([number]) * 100_000]}) for number in range(200)]

    *full, last = joined(batches, lambda: piece_count)

    assert full
    assert all(abs(batch.nbytes - limit) <= batches[0].nbytes for batch in full)
    assert pa.Table.from_batches([*full, last]) == pa.Table.from_batches(batches)


def test_batches_with_other_columns_stay_apart_and_empty_ones_are_dropped():
    bare, keyed = pa.record_batch({"value": ["a"]}), pa.record_batch({"key": ["k"], "value": ["b"]})

    assert list(joined([bare, keyed, bare.slice(0, 0)], lambda: 4)) == [bare, keyed]


def test_only_a_single_row_exceeds_the_limit_of_a_split():
    rows = pa.record_batch({"value": [b"x" * size for size in (*range(50), 5000, *range(50))]})

    pieces = list(split(rows, bytes_max=300))

    assert [len(piece) for piece in pieces if piece.nbytes > 300] == [1]
    assert pa.Table.from_batches(pieces) == pa.table(rows)
