"""The storage and read rules of the event journal that need neither a store nor a log."""

from itertools import pairwise, product

import pytest
from msgspec.structs import replace

from exactlog.client.wire.partitioner import partition_of_key
from exactlog.core.journal.batch_optimizer import optimize_actions
from exactlog.core.journal.errors import JournalInputError, Repartitioned
from exactlog.core.journal.expiry import ExpireAfter
from exactlog.core.journal.head_summary import join, summarize
from exactlog.core.journal.key_journal import plan_batches
from exactlog.core.journal.key_plan import Fork, PlanContext
from exactlog.core.journal.keys import SEQ_NR_MAX, SEQ_NR_MIN, JournalKey, LogPosition, SeqRange
from exactlog.core.journal.new_actions import NewEvent, new_append, new_purge_of_due
from exactlog.core.journal.partition_cache import Ahead, Found, PartitionCache, Unknown
from exactlog.core.journal.payload import JsonPayload, TextPayload
from exactlog.core.journal.read_plan import LogReader, OffsetRange, ReadPath, plan_read, unreplicated_range
from exactlog.core.journal.rows import DueJournal, HeadRow
from exactlog.core.journal.segments import event_segment, head_segment, java_hash
from exactlog.core.model.ids import TopicPartition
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
    record,
)
from tests.support.naive_journal import apply_actions

EVERYTHING = SeqRange(1, SEQ_NR_MAX)


def a_store(*records, segment_size=5):
    """Return a store that has applied these actions, one per poll."""
    store = StepStore()
    for action in records:
        conditions = PlanContext(topic_partition=TOPIC_PARTITION, now_ms=7, segment_size=segment_size)
        store.do_all(plan_batches(store.head, optimize_actions([action]), conditions))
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
    assert a_store(append(3, 1)).head.place == LogPosition(0, 3)
    assert a_store(append(3, 1), delete(8, 1)).head.place == LogPosition(0, 8)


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
    planned = plan_read(EVERYTHING, head=store.head, summary=summary)

    assert (planned.store, planned.path) == (SeqRange(5, 6), ReadPath.STORE_THEN_LOG)


def test_replicated_mark_avoids_log_read():
    assert unreplicated_range(TOPIC_PARTITION, pointer=9, end=9, log_start=0) is None
    assert unreplicated_range(TOPIC_PARTITION, pointer=8, end=9, log_start=0) is None
    assert unreplicated_range(TOPIC_PARTITION, pointer=7, end=9, log_start=0) == OffsetRange(8, 9)


def test_scanned_tail_is_not_read_twice():
    """The log reader accepts buffered records in the same way as streamed ones."""
    store, buffered = a_store(append(0, 1, 2)), [append(1, 3), append(2, 4)]
    summary = summarize(TOPIC_PARTITION, buffered, start=1, end=4)
    planned = plan_read(EVERYTHING, head=store.head, summary=summary)
    reader = LogReader(planned, planned.log, next_seq_nr=3)

    assert [row.seq_nr for record in buffered for row in reader.take(record)] == [3, 4]


def test_store_that_catches_up_avoids_second_consumer():
    store, head_of_log = a_store(append(0, 1, 2)), [append(1, 3)]
    summary = summarize(TOPIC_PARTITION, head_of_log, start=1, end=3)
    planned = plan_read(EVERYTHING, head=store.head, summary=summary)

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


CONDITIONS = PlanContext(topic_partition=TOPIC_PARTITION, now_ms=7, segment_size=3)


def replicate(store, *records):
    plan = plan_batches(store.head, optimize_actions(records), CONDITIONS)
    store.do_all(plan)
    return plan


def all_cuts(records):
    """Yield every way to split these records into polls."""
    for cuts in product([False, True], repeat=len(records) - 1):
        bounds = [0, *(at for at, is_cut in enumerate(cuts, start=1) if is_cut), len(records)]
        yield [records[start:end] for start, end in pairwise(bounds)]


def test_malformed_record_does_not_disable_cache():
    """Covers kafka-journal #922."""
    cache = PartitionCache(TOPIC_PARTITION, start=0)
    cache.add([append(0, 1), append(1, 1, key=JournalKey("orders", "other"))], end=2)
    cache.add_unreadable(KEY.id, offset=2)
    cache.add([append(3, 2, key=JournalKey("orders", "other"))], end=4)

    assert cache.get(KEY.id, end=4) == Unknown("unreadable")
    assert cache.get("other", end=4).summary.state_after(None).seq_nr == 2
    assert isinstance(cache.get("third", end=4), Found)


def test_unencodable_event_rejects_only_its_append():
    """Covers kafka-journal #924 and #935."""
    with pytest.raises(JournalInputError):
        new_append([NewEvent(TextPayload("fine")), NewEvent(JsonPayload("NaN"))], last_seq_nr=0)

    assert new_append([NewEvent(TextPayload("fine"))], last_seq_nr=0).range == SeqRange(1, 1)


def test_head_has_last_event_after_delete_in_any_polls():
    """Covers kafka-journal #676, where an append before a delete is dropped from the poll."""
    records = [append(1_797_039, 574), append(1_801_629, 575), mark(1_801_632), delete(1_801_642, 575)]
    before = HeadRow(
        place=LogPosition(0, 1),
        segment_size=3,
        seq_nr=573,
        delete_to=384,
        created_ms=1,
        updated_ms=1,
        record_id=life_at(0),
    )
    for polls in all_cuts(records):
        store = StepStore()
        store.head = before
        for poll in polls:
            replicate(store, *poll)

        assert (store.head.seq_nr, store.head.delete_to, store.rows) == (575, 575, {})


def test_no_unreadable_row_is_left_behind():
    """Covers kafka-journal #687, where rows written after a delete are never read or removed."""
    for polls in all_cuts([delete(0, 2), append(1, 1), append(2, 2)]):
        store = StepStore()
        for poll in polls:
            replicate(store, *poll)

        assert len(store.visible()) == len(store.rows)
        replicate(store, purge(3))
        assert (store.head, store.rows) == (None, {})


def test_purged_events_do_not_appear_in_next_incarnation():
    """Covers kafka-journal #656 and #665. Rows left by an interrupted purge belong to the old incarnation."""
    store = StepStore()
    replicate(store, append(0, 1, 7))
    store.head = None  # as after a crash during a purge

    replicate(store, append(2, 1, 2))

    assert store.visible() == {1: "1@2", 2: "2@2"}


def test_interrupted_purge_is_completed():
    """Covers kafka-journal #656 and #665."""
    for steps_done in range(4):
        store = StepStore()
        replicate(store, append(0, 1, 7))
        for step in plan_batches(store.head, optimize_actions([purge(1)]), CONDITIONS).steps[:steps_done]:
            store.do(step)

        replicate(store, purge(1))

        assert (store.head, store.rows) == (None, {})


def test_unreplicated_purge_hides_stored_events():
    store = StepStore()
    replicate(store, append(0, 1, 7))

    summary = summarize(TOPIC_PARTITION, [purge(1), append(2, 1)], start=1, end=4)
    plan = plan_read(EVERYTHING, head=store.head, summary=summary)

    assert (plan.store, plan.wanted) == (None, SeqRange(1, 1))


def test_journal_in_changed_partition_is_rejected():
    """Covers kafka-journal #30."""
    store = StepStore()
    replicate(store, append(0, 1))
    elsewhere = PlanContext(topic_partition=TopicPartition("orders", 4), now_ms=7)

    with pytest.raises(Repartitioned, match=r"partition 0 .*orders-4"):
        plan_batches(store.head, optimize_actions([append(0, 2, partition=4)]), elsewhere)


def test_two_writers_of_same_numbers_are_reported():
    store = StepStore()
    replicate(store, append(0, 1, 3))

    plan = replicate(store, append(1, 2, 4), append(2, 4))

    assert plan.forks == (Fork(1, SeqRange(2, 4), 3), Fork(2, SeqRange(4, 4), 4))
    assert store.visible() == {1: "1@0", 2: "2@0", 3: "3@0", 4: "4@1"}


@pytest.mark.parametrize("to", [2**63 - 1, 10])
def test_append_works_after_delete_past_last_event(to):
    for polls in all_cuts([append(0, 1, 2), delete(1, to), append(2, 3)]):
        store = StepStore()
        for poll in polls:
            replicate(store, *poll)

        assert store.visible() == {3: "3@2"}


@pytest.mark.parametrize(
    ("records", "expected"),
    [
        ([delete(0, 10), append(1, 1, 2)], (2, 0)),  # the new events are visible
        ([append(0, 1, 2), delete(1, 10), append(2, 3)], (3, 2)),
        ([append(0, 1, 5), delete(1, 4), delete(2, 2)], (5, 4)),  # delete_to never decreases
    ],
)
def test_summary_is_independent_of_poll_boundaries(records, expected):
    for polls in all_cuts(records):
        summary = None
        for poll in polls:
            end = poll[-1].offset + 1
            piece = summarize(TOPIC_PARTITION, poll, start=poll[0].offset, end=end)
            summary = piece if summary is None else join(summary, piece)

        state = summary.state_after(None)
        assert (state.seq_nr, state.delete_to) == expected


def test_expiry_purge_keeps_earlier_append():
    """The expiry job finds the journal due, a client appends, and then the purge reaches the log."""
    day = ExpireAfter.of_ms(86_400_000)
    store = StepStore()
    replicate(store, append(0, 1, expire_after=day))
    due = DueJournal(key=KEY, expire_on=store.head.expiry.on, seq_nr=1, record_id=store.head.record_id)
    too_late = record(2, new_purge_of_due(due))

    plan = replicate(store, append(1, 2, expire_after=day), too_late)

    assert plan.refused == (2,)
    assert store.visible() == {1: "1@0", 2: "2@1"}
    assert apply_actions(None, [append(0, 1), too_late]) is None


def test_expiry_date_is_utc_in_any_time_zone():
    just_before_midnight = 1_576_108_799_000  # 2019-12-11T23:59:59Z
    store = StepStore()

    replicate(store, append(0, 1, expire_after=ExpireAfter.of_ms(2_000), timestamp_ms=just_before_midnight))

    assert store.head.expiry.on.isoformat() == "2019-12-12"
