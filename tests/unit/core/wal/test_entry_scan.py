"""The fast reader of a log record agrees with the format's encoder for ids of every size."""

from hypothesis import example, given
from hypothesis import strategies as st

from exactlog.core.wal.entry_scan import split_log_record
from exactlog.core.wal.log_entry_format import LogKey, encode_log_key

uint64 = st.integers(0, 2**64 - 1)


@given(uint64, uint64, uint64.filter(bool), st.binary())
@example(2**63 - 1, 2**63, 2**62, b"")
@example(2**64 - 1, 2**63 - 1, 2**63, b"payload")
def test_record_splits_into_its_table_sequence_and_payload(region, table, sequence, payload):
    key = encode_log_key(LogKey(region, table, sequence))

    assert split_log_record(region, 0, key, b"\x00" + payload) == (table, sequence, payload)
