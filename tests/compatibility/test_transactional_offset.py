"""A rewritten transactional offset, as release 0.5.0 stores it."""

from exactlog.core.group.offset_commit_format import decode_committed_offset, encode_committed_offset
from exactlog.core.group.requests import CommittedOffset

STORED = bytes.fromhex("0004 000000000000002a 00000007 05 6e6f7465 0000018bcfe56800 01 904e 01 01")


def test_rewritten_offset_keeps_its_flag_in_a_tagged_field():
    expected = CommittedOffset(42, 7, "note", 1_700_000_000_000, is_transactional=True)

    assert decode_committed_offset(STORED) == expected
    assert encode_committed_offset(expected) == STORED
