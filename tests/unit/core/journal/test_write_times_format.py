"""The timestamps that Cassandra replicators assign to offsets."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from exactlog.core.journal.write_times_format import RUNS_MAX, WriteTimes, decode_write_times, encode_write_times
from exactlog.core.model.errors import DecodeError

POLLS = st.lists(st.tuples(st.integers(0, 5), st.integers(0, 9), st.integers(0, 10**6)), max_size=50)


@given(POLLS)
def test_timestamps_rise_with_the_offset_and_never_change_whatever_the_clocks_say(polls):
    times, pointer, assigned = WriteTimes(), -1, {}
    for advance, count, now_us in polls:
        pointer += advance
        times = times.extended(pointer + 2 + count, pointer=pointer, now_us=now_us)
        times = decode_write_times(encode_write_times(times))
        for offset in range(pointer + 1, times.end):
            assert assigned.setdefault(offset, times.at_us(offset)) == times.at_us(offset)

    in_order = [assigned[offset] for offset in sorted(assigned)]
    assert in_order == sorted(set(in_order))


def test_runs_follow_the_clock_and_are_dropped_or_limited():
    moving = held_back = WriteTimes()
    for offset in range(100):
        moving = moving.extended(offset + 1, pointer=offset - 1, now_us=1000 * offset)
        held_back = held_back.extended(offset + 1, pointer=-1, now_us=1000 * offset)

    assert encode_write_times(moving) == '{"version":1,"end":100,"runs":[[99,99000]]}'
    assert len(held_back.runs) == RUNS_MAX


@pytest.mark.parametrize("text", ['{"version":2}', "[]"])
def test_newer_or_malformed_value_is_rejected(text):
    with pytest.raises(DecodeError):
        decode_write_times(text)
