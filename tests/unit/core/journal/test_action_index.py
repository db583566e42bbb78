"""The index from journal ids to offsets, compared with a plain list."""

import tracemalloc
from zlib import crc32

import pytest
from hypothesis import given
from hypothesis import strategies as st

from exactlog.core.journal.action_index import CHUNK_ACTIONS, ActionIndex

STEPS = st.sampled_from([1, 1, 1, 2, 9, 2**32 - 2, 2**32 - 1, 2**32])


@given(st.lists(st.tuples(st.sampled_from("abc"), STEPS), max_size=20), st.integers(1, 30), st.data())
def test_lookup_returns_exactly_the_offsets_from_the_start_of_the_index(steps, actions_max, data):
    index, actions, offset = ActionIndex(start=0, actions_max=actions_max), [], -1
    for key_id, step in steps:
        offset += step
        index.add(key_id, offset)
        actions.append((key_id, offset))
    bounds = st.sampled_from([0, *(at + near for _, at in actions for near in (0, 1))])
    index.remove(data.draw(bounds) - 1)
    start, end = sorted(max(index.start, data.draw(bounds)) for _ in range(2))

    for key_id in "abcd":
        expected = [at for one, at in actions if one == key_id and start <= at < end]
        assert list(index.offsets(key_id, start, end)) == expected


def test_ids_with_one_checksum_share_their_offsets():
    assert crc32(b"plumless") == crc32(b"buckeroo")
    index = ActionIndex(start=0)
    index.add("plumless", 0)
    index.add("buckeroo", 1)

    assert list(index.offsets("plumless", 0, 2)) == [0, 1]


def test_limit_and_pointer_drop_the_oldest_chunks():
    limited, replicated = ActionIndex(start=0, actions_max=10), ActionIndex(start=0)
    for offset in range(3 * CHUNK_ACTIONS):
        replicated.add("a", offset)
    for offset in range(100):
        limited.add("a", offset)
    replicated.remove(CHUNK_ACTIONS - 2)
    assert replicated.start == 0
    replicated.remove(3 * CHUNK_ACTIONS)

    assert replicated.start == CHUNK_ACTIONS
    assert list(limited.offsets("a", 0, 100)) == list(range(limited.start, 100)) == list(range(90, 100))


@pytest.mark.own_process
def test_action_takes_less_than_nine_bytes():
    tracemalloc.start()
    try:
        index = ActionIndex(start=0)
        for offset in range(CHUNK_ACTIONS):
            index.add(f"journal-{offset}", offset)
        snapshot = tracemalloc.take_snapshot()
    finally:
        tracemalloc.stop()
    own = snapshot.filter_traces([tracemalloc.Filter(True, "*/core/journal/*")])
    assert CHUNK_ACTIONS < sum(trace.size for trace in own.traces) < 9 * CHUNK_ACTIONS
