"""The storage and read rules of the event journal that need neither a store nor a log."""

import pytest
from msgspec.structs import replace

from exactlog.client.wire.partitioner import partition_of_key
from exactlog.core.journal.action_fold import apply_actions
from exactlog.core.journal.batch_optimizer import optimize_actions
from exactlog.core.journal.expiry import ExpireAfter
from exactlog.core.journal.head_summary import summarize
from exactlog.core.journal.key_journal import plan_batches
from exactlog.core.journal.key_plan import PlanContext
from exactlog.core.journal.keys import SEQ_NR_MAX, SEQ_NR_MIN, Place, SeqRange
from exactlog.core.journal.partition_cache import Ahead, Found, PartitionCache
from exactlog.core.journal.read_plan import LogReader, OffsetRange, ReadPath, plan_read, unreplicated_range
from exactlog.core.journal.segments import event_segment, head_segment, java_hash
from tests.support.event_journals import (
    KEY,
    TOPIC_PARTITION,
    StepStore,
    append,
    delete,
    life_at,
    mark,
    naive,
    purge,
)

EVERYTHING = SeqRange(1, SEQ_NR_MAX)


def a_store(*records, segment_size=5):
    """Return a store that has applied these actions, one per poll."""
    store = StepStore()
    for record in records:
        conditions = PlanContext(topic_partition=TOPIC_PARTITION, now_ms=7, segment_size=segment_size)
        store.do_all(plan_batches(store.head, optimize_actions([record]), conditions))
    return store


def rows(store):
    """Return (seq_nr, segment) for each event row."""
    return sorted((number, segment) for segment, number in store.rows)


def head(store):
    """Return (seq_nr, delete_to, segment_size) of the head row."""
    return store.head and (store.head.seq_nr, store.head.delete_to, store.head.segment_size)


# --- stored rows ------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("records", "segment_size", "a", "events"),
    [
        ([append(0, 1, 3)], 5, (3, None, 5), [(1, 0), (2, 0), (3, 0)]),
        ([append(0, 1, 5)], 3, (5, None, 3), [(1, 0), (2, 0), (3, 0), (4, 1), (5, 1)]),
        ([append(0, 1, 5), delete(1, 2)], 3, (5, 2, 3), [(3, 0), (4, 1), (5, 1)]),
        ([append(0, 1, 5), delete(1, 5)], 3, (5, 5, 3), []),
        ([append(0, 1, 5), purge(1)], 3, None, []),
    ],
)
def test_aggregate_has_expected_stored_state(records, segment_size, a, events):
    store = a_store(*records, segment_size=segment_size)

    assert (head(store), rows(store)) == (a, events)


# --- the effect of each action ----------------------------------------------------------------------------------------


def test_mark_does_not_change_the_store():
    assert a_store(mark(0)).head is None
    before, after = a_store(append(0, 1)), a_store(append(0, 1), mark(1))
    assert (after.head, after.rows) == (before.head, before.rows)


def test_first_append_creates_head_row_with_last_seq_nr():
    store = a_store(append(0, 1, 3))

    assert (head(store), [number for number, _ in rows(store)]) == ((3, None, 5), [1, 2, 3])


def test_later_append_adds_rows_and_advances_head_row():
    store = a_store(append(0, 1, 3), append(1, 4))

    assert (head(store), [number for number, _ in rows(store)]) == ((4, None, 5), [1, 2, 3, 4])


def test_delete_of_missing_journal_sets_seq_nr_and_delete_to():
    """This resets the journal: numbering continues after the deleted range."""
    store = a_store(delete(0, 7))
    assert (head(store), rows(store)) == ((7, 7, 5), [])

    assert (head(a_store(delete(0, 7), append(1, 8))), naive([delete(0, 7), append(1, 8)]).events) == (
        (8, 7, 5),
        {8: "8@1"},
    )


def test_delete_advances_delete_to_and_removes_events():
    store = a_store(append(0, 1, 5), delete(1, 2), delete(2, 4))

    assert (head(store), [number for number, _ in rows(store)]) == ((5, 4, 5), [5])


def test_purge_of_missing_journal_does_nothing():
    assert not plan_batches(
        None, optimize_actions([purge(0)]), PlanContext(topic_partition=TOPIC_PARTITION, now_ms=7)
    ).steps


def test_purge_removes_events_and_head_row():
    store = a_store(append(0, 1, 5), delete(1, 2), purge(2))

    assert (store.head, store.rows, store.dropped_snapshots) == (None, {}, [2])


def test_append_and_delete_update_partition_and_offset():
    assert a_store(append(3, 1)).head.place == Place(0, 3)
    assert a_store(append(3, 1), delete(8, 1)).head.place == Place(0, 8)


# --- sequences of actions ---------------------------------------------------------------------------------------------


def test_delete_does_not_delete_future_events():
    records = [append(0, 1, 2), delete(1, 9), append(2, 3)]

    assert a_store(*records).visible() == {3: "3@2"}
    assert naive(records).events == {3: "3@2"}


def test_append_after_purge_starts_a_new_incarnation_without_old_rows():
    store = a_store(append(0, 1, 7), purge(1), append(2, 1))

    assert (store.visible(), len(store.rows)) == ({1: "1@2"}, 1)
    assert store.head.record_id == life_at(2)


def test_events_of_one_append_are_stored_atomically():
    """An append is a single record, so its events share one offset and one outcome."""
    made = append(0, 1, 3)

    assert a_store(made).visible() == {1: "1@0", 2: "2@0", 3: "3@0"}
    assert {row.place for row in a_store(made).rows.values()} == {made.place}


# --- numbering, segments and expiry -----------------------------------------------------------------------------------


def test_numbering_begins_at_one():
    assert SEQ_NR_MIN == 1


def test_partial_delete_keeps_later_events():
    assert a_store(append(0, 1, 5), delete(1, 3)).visible() == {4: "4@0", 5: "5@0"}


def test_full_delete_keeps_last_seq_nr():
    store = a_store(append(0, 1, 5), delete(1, 5))

    assert (store.visible(), store.head.seq_nr) == ({}, 5)
    assert head(a_store(append(0, 1, 5), delete(1, 5), append(2, 6))) == (6, 5, 5)


def test_purge_restarts_numbering_at_one():
    assert head(a_store(append(0, 1, 5), purge(1), append(2, 1))) == (1, None, 5)


def test_numbers_may_be_skipped():
    store = a_store(append(0, None, numbers=(1, 4)), append(1, 9), segment_size=2)

    assert (store.visible(), rows(store)) == ({1: "1@0", 4: "4@0", 9: "9@1"}, [(1, 0), (4, 1), (9, 4)])


def test_journal_keeps_its_segment_size_when_the_default_changes():
    first = a_store(append(0, 1), segment_size=2)
    conditions = PlanContext(topic_partition=TOPIC_PARTITION, now_ms=8, segment_size=100)
    first.do_all(plan_batches(first.head, optimize_actions([append(1, 2, 3)]), conditions))

    assert (head(first), rows(first)) == ((3, None, 2), [(1, 0), (2, 0), (3, 1)])


def test_last_append_sets_time_to_live():
    day = ExpireAfter.of_ms(86_400_000)

    assert a_store(append(0, 1), append(1, 2, expire_after=day)).head.expiry.after == day
    assert a_store(append(0, 1, expire_after=day), append(1, 2)).head.expiry is None


def test_segments_are_numbered_from_zero():
    """A head row's segment is abs(Java hash of the lower-case id) % segments. An event's is (seq_nr - 1) // size."""
    assert [head_segment(key_id, segments=100) for key_id in ("ID", "user-42")] == [55, 56]
    assert head_segment("polygenelubricants", segments=100) == abs(java_hash("polygenelubricants")) % 100 == 48
    assert [event_segment(number, 3) for number in (1, 3, 4)] == [0, 0, 1]


@pytest.mark.parametrize(
    ("key_id", "murmur2"), [("id", -1_152_384_481), ("user-42", 1_459_644_460), ("abc", 479_470_107)]
)
def test_journal_partition_matches_kafka_murmur2(key_id, murmur2):
    assert partition_of_key(key_id.encode(), partition_count=12) == (murmur2 & 0x7FFFFFFF) % 12


# --- reads and their optimizations ------------------------------------------------------------------------------------


def test_no_event_is_streamed_before_unreplicated_deletes_are_known():
    """A read plan needs a summary of the unreplicated tail, which includes its deletes."""
    store = a_store(append(0, 1, 5))
    in_the_head = [append(1, 6), delete(2, 4), mark(3)]

    summary = summarize(TOPIC_PARTITION, in_the_head, start=1, end=3)
    planned = plan_read(KEY, EVERYTHING, head=store.head, summary=summary)

    assert (planned.store, planned.path) == (SeqRange(5, 6), ReadPath.STORE_THEN_LOG)


def test_replicated_mark_avoids_log_read():
    assert unreplicated_range(TOPIC_PARTITION, pointer=9, end=9, log_start=0) is None
    assert unreplicated_range(TOPIC_PARTITION, pointer=8, end=9, log_start=0) is None
    assert unreplicated_range(TOPIC_PARTITION, pointer=7, end=9, log_start=0) == OffsetRange(8, 9)


def test_scanned_tail_is_not_read_twice():
    """The log reader accepts buffered records in the same way as streamed ones."""
    store, buffered = a_store(append(0, 1, 2)), [append(1, 3), append(2, 4)]
    summary = summarize(TOPIC_PARTITION, buffered, start=1, end=4)
    planned = plan_read(KEY, EVERYTHING, head=store.head, summary=summary)
    reader = LogReader(planned, planned.log, next_seq_nr=3)

    assert [row.seq_nr for record in buffered for row in reader.take(record)] == [3, 4]


def test_store_that_catches_up_avoids_second_consumer():
    store, head_of_log = a_store(append(0, 1, 2)), [append(1, 3)]
    summary = summarize(TOPIC_PARTITION, head_of_log, start=1, end=3)
    planned = plan_read(KEY, EVERYTHING, head=store.head, summary=summary)

    assert planned.log_after(2) is not None
    assert planned.log_after(3) is None


def test_cache_summarizes_tail_without_scan():
    cache = PartitionCache(TOPIC_PARTITION, start=0)
    cache.add([append(0, 1), append(1, 2), delete(2, 1)], end=4)

    response = cache.get(KEY.id, end=4)
    cache.remove(3)

    assert isinstance(response, Found)
    assert response.summary.state_after(None) == apply_actions(None, [append(0, 1), append(1, 2), delete(2, 1)])
    assert cache.get(KEY.id, end=4) == Ahead()


def test_unrelated_records_are_not_decoded():
    """A summary needs only the action headers, so an undecodable payload does not affect it."""
    unreadable = replace(append(0, 1, 3), action=replace(append(0, 1, 3).action, payload=b"\xff"))

    assert summarize(TOPIC_PARTITION, [unreadable], start=0, end=1).state_after(None).seq_nr == 3
    assert (
        plan_batches(
            None, optimize_actions([unreadable, purge(1)]), PlanContext(topic_partition=TOPIC_PARTITION, now_ms=7)
        ).head
        is None
    )
