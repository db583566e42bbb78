"""Buffers of a coordinator's pending records."""

from hypothesis import given
from hypothesis import strategies as st
from msgspec import Struct

from exactlog.broker.coordinator.pending_records import KeepAllBuffer, KeepLatestBuffer


class Put(Struct, frozen=True):
    key: int
    value: int

    def encode_key(self):
        return b"%d" % self.key

    def encode_value(self):
        return b"%d" % self.value


puts = st.lists(st.builds(Put, st.integers(0, 3), st.integers(0, 9)), max_size=20)


@given(st.lists(puts, max_size=3))
def test_keep_latest_buffer_yields_the_same_state_with_one_record_per_key(batches):
    every, newest_of_each = KeepAllBuffer(), KeepLatestBuffer()
    for now_ms, decided in enumerate(batches):
        every.add(decided, now_ms=now_ms)
        newest_of_each.add(decided, now_ms=now_ms)
    assert every.count == newest_of_each.count == sum(map(len, batches))
    records, newest = every.take(), newest_of_each.take()

    assert [record.decided for record in records] == [put for decided in batches for put in decided]
    assert [record.timestamp_ms for record in records] == [n for n, decided in enumerate(batches) for _ in decided]
    assert {record.key: record.value for record in newest} == {record.key: record.value for record in records}
    assert len({record.key for record in newest}) == len(newest)
    assert all(record.decided.encode_value() == record.value for record in newest)
    assert {record.timestamp_ms for record in newest} <= {len(batches) - 1}
    assert every.take() == newest_of_each.take() == []
    assert every.count == newest_of_each.count == 0
