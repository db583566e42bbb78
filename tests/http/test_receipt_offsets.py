"""The compact index of idempotency keys."""

import random

import pytest

from exactlog.http.operations.receipt_offsets import ReceiptOffsets


@pytest.mark.slow
def test_index_agrees_with_a_dictionary_before_and_after_retention():
    keys = [b"%d" % number for number in range(8_000)]
    index = ReceiptOffsets()
    newest = {}
    for offset, key in enumerate(random.Random(1).choices(keys, k=12_000)):
        index.add(key, offset)
        newest[key] = offset

    for start in (0, 7_001, 12_000):
        index.drop_below(start)
        kept = {key: offset for key, offset in newest.items() if offset >= start}

        assert [index.newest(key) for key in keys] == [kept.get(key) for key in keys]
        assert len(index) == 12_000 - start
