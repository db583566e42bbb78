"""The cache of a partition's unreplicated tail: its lookups and its eviction."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from exactlog.core.journal.expectation import Expectation
from exactlog.core.journal.head_summary import settle
from exactlog.core.journal.keys import JournalKey
from exactlog.core.journal.partition_cache import (
    STEPS_PER_JOURNAL_MAX,
    Ahead,
    Behind,
    Found,
    PartitionCache,
    Unknown,
)
from exactlog.core.journal.state import JournalState
from tests.support.event_journals import TOPIC_PARTITION, append, delete, mark, purge, seq


def at(offset, key_id, first=None, **more):
    return append(offset, first or offset + 1, key=JournalKey("orders", key_id), **more)


def a_cache(*records, start=0, end=None, **bounds):
    cache = PartitionCache(TOPIC_PARTITION, start=start, **bounds)
    if records:
        cache.add(records, end=records[-1].offset + 1 if end is None else end)
    return cache


def told(cache, key_id, end):
    """Return the journal's last sequence number, or the reason why the cache has none."""
    match cache.get(key_id, end=end):
        case Found(summary):
            state = summary.state_after(None)
            return None if state is None else state.seq_nr
        case Unknown(reason):
            return reason
        case respond:
            return type(respond)


# --- the covered offset range -----------------------------------------------------------------------------------------


def test_empty_cache_is_behind():
    assert told(a_cache(), "a", 1) is Behind


def test_up_to_date_store_needs_no_log():
    cache = a_cache()
    cache.remove(1)

    assert [told(cache, "a", end) for end in (0, 1, 2)] == [Ahead, Ahead, Ahead]
    assert told(cache, "a", 3) is Behind
    assert (cache.start, cache.end) == (2, 2)


def test_lookup_covers_added_offsets():
    cache = a_cache(at(0, "a", 1), at(1, "b", 1), at(2, "a", 2))

    assert [told(cache, key_id, 3) for key_id in ("a", "b", "c")] == [2, 1, None]
    assert told(cache, "a", 4) is Behind


def test_add_returns_offsets_advanced():
    cache = a_cache()

    assert cache.add([at(0, "a")], end=2) == 2
    assert cache.add([at(1, "a")], end=2) == 0
    assert cache.add([at(1, "a"), at(2, "a")], end=4) == 2
    assert (cache.remove(1), cache.remove(1), cache.remove(0), cache.remove(3)) == (2, 0, 0, 2)


def test_repeated_records_are_added_once():
    once, twice = a_cache(at(0, "a"), at(1, "a")), a_cache(at(0, "a"), at(1, "a"))
    twice.add([at(0, "a"), at(1, "a")], end=2)

    assert twice.get("a", end=2) == once.get("a", end=2)


def test_marks_advance_cache_without_using_steps():
    cache = a_cache(mark(0), mark(1), steps_max=1)

    assert (cache.steps, cache.end, told(cache, "a", 2)) == (0, 2, None)


def test_summary_starts_after_pointer():
    cache = a_cache(at(0, "a"), at(3, "b"), end=6)
    cache.remove(1)

    of_b, of_others = cache.get("b", end=6), cache.get("c", end=6)

    assert (of_b.summary.start, of_b.summary.end) == (0, 6)
    assert (of_others.summary.start, of_others.summary.end) == (2, 6)


def test_replicated_journals_are_evicted():
    cache = a_cache(at(0, "a"), at(1, "b"), at(2, "c"), at(3, "a"))
    assert cache.steps == 3

    cache.remove(1)
    assert (cache.steps, told(cache, "a", 4), told(cache, "b", 4)) == (2, 4, None)
    cache.remove(3)
    assert (cache.steps, told(cache, "a", 4)) == (0, Ahead)


def test_replicated_records_are_not_added():
    cache = a_cache()
    cache.remove(5)

    assert cache.add([at(4, "a"), at(5, "b"), at(6, "c")], end=7) == 7
    assert cache.steps == 1
    assert [told(cache, key_id, 7) for key_id in ("a", "c")] == [None, 7]


# --- bounds -----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("share", "kept"), [(0.4, ["c"]), (0.5, ["c"]), (1.0, ["c"]), (0.0, ["b", "c"])], ids=lambda value: f"{value}"
)
def test_oldest_journals_are_evicted_at_limit(share, kept):
    cache = a_cache(at(0, "a"), at(1, "b"), at(2, "c"), steps_max=2, evicted_fraction=share)

    assert [key_id for key_id in "abc" if isinstance(cache.get(key_id, end=3), Found)] == kept
    assert told(cache, "a", 3) == told(cache, "unheard of", 3) == "limited"


def test_eviction_is_irrelevant_once_replicated():
    cache = a_cache(at(0, "a"), at(1, "b"), at(2, "c"), steps_max=2, evicted_fraction=0.5)
    cache.remove(1)

    assert [told(cache, key_id, 3) for key_id in "abc"] == [None, None, 3]
    assert cache.start == 2


def test_evicted_journal_that_returns_is_not_treated_as_complete():
    cache = a_cache(at(0, "a"), at(1, "b"), at(2, "c"), at(3, "a"), steps_max=2, evicted_fraction=0.5)

    (summary,) = [cache.get("a", end=4).summary]
    assert summary.start > 0
    assert summary.since(-1) is None, "there is an action before it that it does not know"


def test_newest_journal_is_never_evicted():
    cache = a_cache(at(0, "a"), at(1, "b"), steps_max=1, evicted_fraction=1.0)

    assert (told(cache, "a", 2), told(cache, "b", 2)) == ("limited", 2)


def test_journal_with_too_many_undecided_actions_is_not_cached():
    records = [at(offset, "a", offset + 1, expect=seq(offset or 1)) for offset in range(STEPS_PER_JOURNAL_MAX + 5)]
    cache = a_cache(*records)

    assert told(cache, "a", len(records)) == "undecided"
    assert (cache.steps, told(cache, "b", len(records))) == (1, None)
    cache.remove(len(records) - 1)
    cache.add([at(len(records), "a")], end=len(records) + 1)
    assert isinstance(cache.get("a", end=len(records) + 1), Found)


# --- malformed records ------------------------------------------------------------------------------------------------


def test_malformed_record_makes_only_its_journal_unknown():
    cache = a_cache(at(0, "a"), at(1, "b"))

    assert cache.add_unreadable("a", offset=2) == 1
    cache.add([at(3, "a"), at(4, "b")], end=5)

    assert [told(cache, key_id, 5) for key_id in "abc"] == ["unreadable", 5, None]
    assert cache.steps == 2
    assert cache.add_unreadable("b", offset=1) == 0
    cache.remove(4)
    cache.add([at(5, "a")], end=6)
    assert told(cache, "a", 6) == 6


# --- checking for actions between two offsets -------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("key_id", "after", "before", "expected"),
    [
        pytest.param("a", 2, 6, True, id="its last action is not behind"),
        pytest.param("a", 1, 6, False, id="one lies between"),
        pytest.param("a", 0, 2, True, id="the last one stands where it is looked to"),
        pytest.param("a", -1, 2, False, id="there is one before that"),
        pytest.param("b", 1, 6, True, id="it has one action, before"),
        pytest.param("b", -1, 1, True, id="it has one action, behind"),
        pytest.param("c", -1, 6, True, id="it has none"),
        pytest.param("c", -1, 7, False, id="not all of that was read"),
        pytest.param("c", -2, 3, False, id="it does not know everything from there on"),
    ],
)
def test_is_untouched_between_offsets_without_action(key_id, after, before, expected):
    cache = a_cache(at(0, "a"), at(1, "b"), at(2, "a"), end=6)

    assert cache.is_untouched(key_id, after=after, before=before) == expected


def test_is_untouched_covers_replicated_offsets():
    cache = a_cache(at(0, "a"), at(1, "b"), at(2, "a"), at(3, "c"))
    cache.remove(3)

    assert [cache.is_untouched("a", after=after, before=4) for after in (-1, 0, 1, 2)] == [False, False, False, True]
    assert cache.is_untouched("b", after=1, before=4)


def test_is_untouched_is_false_for_unknown_offsets():
    not_read = a_cache(at(0, "a"), at(1, "b"))
    not_read.remove(2)
    forgotten = a_cache(at(0, "a"), at(1, "b"), at(2, "c"), at(3, "d"), actions_max=2)

    assert [not_read.is_untouched("a", after=after, before=3) for after in (0, 1, 2)] == [False, False, True]
    assert [forgotten.is_untouched("a", after=after, before=4) for after in (0, 1, 2)] == [False, True, True]


@given(st.data())
def test_is_untouched_is_never_true_across_an_action(data):
    cache, seen, end, pointer = a_cache(steps_max=4, actions_max=8, evicted_fraction=0.5), [], 0, -1
    for _ in range(data.draw(st.integers(1, 25))):
        key_id, kind = data.draw(st.sampled_from("abcdef")), data.draw(st.integers(0, 9))
        if kind == 0 and end:
            pointer = data.draw(st.integers(pointer, end + 1))
            cache.remove(pointer)
            # Offsets that the cache skipped may hold an action of any journal.
            seen.extend((one, offset) for one in "abcdef" for offset in range(end, pointer + 1))
            end = max(end, pointer + 1)
        elif kind == 1:
            cache.add_unreadable(key_id, offset=end)
            seen.append((key_id, end))
            end += 1
        elif kind == 2:
            cache.add([mark(end, key=JournalKey("orders", key_id))], end=end + 1)
            end += 1
        else:
            cache.add([at(end, key_id, end + 1)], end=end + 1)
            seen.append((key_id, end))
            end += 1
    for key_id in "abcdef":
        for after in range(-1, end):
            for before in range(after + 1, end + 1):
                is_there = any(of == key_id and after < offset < before for of, offset in seen)
                is_untouched = cache.is_untouched(key_id, after=after, before=before)
                assert not (is_there and is_untouched)
                if cache._index.start <= after + 1:
                    assert is_untouched == (not is_there)


# --- settled summaries ------------------------------------------------------------------------------------------------


def test_settled_summary_replaces_undecided_one():
    cache = a_cache(at(0, "a", 6, expect=seq(5)), at(1, "a", 7, expect=seq(6)), end=4)
    before = JournalState(5)
    summary = cache.get("a", end=3).summary

    cache.put_settled("a", settle(summary, before))
    cache.add([at(4, "a", 8, expect=seq(7))], end=5)

    assert (cache.steps, told(cache, "a", 5)) == (1, 8)


def test_outdated_settled_summary_is_ignored():
    cache = a_cache(at(0, "a", 6, expect=seq(5)))
    settled = settle(cache.get("a", end=1).summary, JournalState(5))
    cache.add([at(1, "a", 7, expect=seq(6))], end=2)

    cache.put_settled("a", settled)
    cache.put_settled("b", settled)
    cache.put_settled("a", cache.get("a", end=2).summary)  # not settled

    assert cache.get("a", end=2).summary.state_after(JournalState(5)).seq_nr == 7
    assert cache.steps == 2


def test_purges_and_deletes_are_kept_like_appends():
    key = JournalKey("orders", "a")
    cache = a_cache(at(0, "a"), delete(1, 1, key=key), purge(2, key=key), purge(3, expect=Expectation(), key=key))

    assert (cache.steps, told(cache, "a", 4)) == (1, None)
