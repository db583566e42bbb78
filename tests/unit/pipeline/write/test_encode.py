"""Encoding Arrow rows yields the same bytes as building a batch record by record."""

from itertools import pairwise

import pyarrow as pa
import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from exactlog.core.codec.compression import Compression
from exactlog.core.record.batch_builder import NewRecord, build_batch
from exactlog.pipeline.write.encode import (
    InvalidRowError,
    build_batch_of_rows,
    concatenate,
    to_record_rows,
)

NOW_MS = 1_700_000_000_123
HEADERS = pa.list_(pa.struct([("name", pa.string()), ("value", pa.binary())]))
LAST_MS = 253_402_300_799_999  # the year 9999, where Spark's timestamps end

contents = st.one_of(st.none(), st.binary(max_size=200))
headers = st.lists(st.tuples(st.text(max_size=5), st.one_of(st.none(), st.binary(max_size=70))), max_size=3)
records = st.builds(
    NewRecord,
    contents,
    key=contents,
    headers=headers.map(tuple),
    timestamp_ms=st.one_of(st.integers(0, LAST_MS), st.integers(NOW_MS - 100, NOW_MS + 100)),
)


def arrow_batch(given_, *, micros=0):
    """Convert records to Arrow columns, adding `micros` microseconds to each timestamp."""
    columns = {
        "key": pa.array([record.key for record in given_], pa.binary()),
        "value": pa.array([record.value for record in given_], pa.binary()),
        "headers": pa.array(
            [[{"name": name, "value": value} for name, value in record.headers] for record in given_], HEADERS
        ),
        "timestamp": pa.array(
            [record.timestamp_ms * 1_000 + micros for record in given_], pa.timestamp("us", tz="UTC")
        ),
    }
    return pa.record_batch(list(columns.values()), list(columns))


@given(st.lists(records, min_size=1, max_size=150), st.sampled_from(Compression), st.integers(0, 999))
@example([NewRecord(b"x" * 70_000, key=b"y" * 9_000, timestamp_ms=0)], Compression.NONE, 0)
@example([NewRecord(None, timestamp_ms=5), NewRecord(b"", key=b"", timestamp_ms=3)], Compression.NONE, 999)
def test_encoded_rows_equal_the_record_builder(given_, compression, micros):
    signature = {"producer_id": 17, "producer_epoch": 3, "base_sequence": 2**31 - 7}
    rows = to_record_rows(arrow_batch(given_, micros=micros), now_ms=NOW_MS)
    assert build_batch_of_rows(rows, compression=compression, **signature) == build_batch(
        given_, compression=compression, is_transactional=True, **signature
    )


@given(st.lists(records, min_size=1, max_size=40), st.data())
def test_slicing_concatenating_and_reordering_preserve_rows(given_, data):
    cuts = sorted(data.draw(st.lists(st.integers(0, len(given_)), max_size=4)))
    rows = to_record_rows(arrow_batch(given_), now_ms=NOW_MS)
    edges = [0, *cuts, len(given_)]
    pieces = [rows.slice(start, end) for start, end in pairwise(edges)]
    pieces = [piece.copied() if data.draw(st.booleans()) else piece for piece in pieces if len(piece)]
    again = concatenate(pieces)
    assert built(again) == built(rows)
    assert [len(piece) for piece in pieces] == [end - start for start, end in pairwise(edges) if end > start]
    order = data.draw(st.permutations(range(len(given_))))
    assert built(rows.take(pa.array(order).to_numpy())) == built(
        to_record_rows(arrow_batch([given_[place] for place in order]), now_ms=NOW_MS)
    )


def built(rows):
    return build_batch_of_rows(rows, compression=Compression.NONE, producer_id=1, producer_epoch=1, base_sequence=0)


@given(st.lists(records, min_size=1, max_size=40))
def test_size_estimate_bounds_the_encoded_record(given_):
    rows = to_record_rows(arrow_batch(given_), now_ms=NOW_MS)
    overhead = len(built(to_record_rows(arrow_batch([NewRecord(b"", timestamp_ms=0)]), now_ms=NOW_MS)))
    for place, size in enumerate(rows.sizes().tolist()):
        assert len(built(rows.slice(place, place + 1))) <= size + overhead
        assert size <= len(built(rows.slice(place, place + 1)))


def test_strings_are_utf8_and_missing_columns_are_null():
    batch = pa.record_batch([pa.array(["é", None])], ["value"])
    expected = [NewRecord("é".encode(), timestamp_ms=NOW_MS), NewRecord(None, timestamp_ms=NOW_MS)]
    assert built(to_record_rows(batch, now_ms=NOW_MS)) == build_batch(
        expected, producer_id=1, producer_epoch=1, base_sequence=0, is_transactional=True
    )


@pytest.mark.parametrize("type_", [pa.large_string(), pa.string_view(), pa.large_binary(), pa.binary_view()])
def test_large_and_view_arrow_types_encode_identically(type_):
    as_strings = pa.record_batch([pa.array(["a", "bcd"]), pa.array(["k", None])], ["value", "key"])
    others = pa.record_batch([column.cast(type_) for column in as_strings.columns], ["value", "key"])
    assert built(to_record_rows(others, now_ms=NOW_MS)) == built(to_record_rows(as_strings, now_ms=NOW_MS))


def test_sliced_arrow_batch_encodes_only_its_rows():
    given_ = [
        NewRecord(b"%d" % number, key=b"k%d" % number, headers=(("h", b"%d" % number),), timestamp_ms=number)
        for number in range(9)
    ]
    sliced = arrow_batch(given_).slice(3, 4)
    assert built(to_record_rows(sliced, now_ms=NOW_MS)) == built(
        to_record_rows(arrow_batch(given_[3:7]), now_ms=NOW_MS)
    )


def test_null_header_list_means_no_headers():
    column = pa.array([None, [{"name": "a", "value": b"1"}], None], HEADERS)
    batch = pa.record_batch([pa.array([b"x", b"y", b"z"]), column], ["value", "headers"])
    expected = [
        NewRecord(value, headers=headers_) for value, headers_ in ((b"x", ()), (b"y", (("a", b"1"),)), (b"z", ()))
    ]
    expected = [NewRecord(record.value, headers=record.headers, timestamp_ms=NOW_MS) for record in expected]
    assert built(to_record_rows(batch, now_ms=NOW_MS)) == build_batch(
        expected, producer_id=1, producer_epoch=1, base_sequence=0, is_transactional=True
    )


def test_null_timestamp_becomes_the_write_time():
    column = pa.array([None, 5_000], pa.timestamp("us", tz="UTC"))
    batch = pa.record_batch([pa.array([b"x", b"y"]), column], ["value", "timestamp"])
    assert to_record_rows(batch, now_ms=NOW_MS).timestamps_ms.tolist() == [NOW_MS, 5]


@pytest.mark.parametrize("header", [{"name": None, "value": b"1"}, None])
def test_header_without_a_name_is_rejected(header):
    batch = pa.record_batch([pa.array([b"x"]), pa.array([[header]], HEADERS)], ["value", "headers"])
    with pytest.raises(InvalidRowError, match="header"):
        to_record_rows(batch, now_ms=NOW_MS)


def test_timestamp_before_1970_is_rejected():
    column = pa.array([5, -1], pa.timestamp("us", tz="UTC"))
    batch = pa.record_batch([pa.array([b"x", b"y"]), column], ["value", "timestamp"])
    with pytest.raises(InvalidRowError, match=r"timestamp 1 ms .*1970"):
        to_record_rows(batch, now_ms=NOW_MS)
