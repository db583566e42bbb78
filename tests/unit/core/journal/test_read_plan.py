"""Read plans: which events come from the store and which from the log."""

import pytest
from msgspec.structs import replace

from exactlog.core.journal.errors import HeadLost, Repartitioned
from exactlog.core.journal.expectation import NO_STREAM, Expectation
from exactlog.core.journal.head_summary import summarize
from exactlog.core.journal.keys import SEQ_NR_MAX, LogPosition, SeqRange
from exactlog.core.journal.read_plan import (
    LogPart,
    LogReader,
    OffsetRange,
    ReadPath,
    plan_read,
    stored_offset,
    unreplicated_range,
)
from exactlog.core.journal.rows import HeadRow
from exactlog.core.journal.state import JournalState
from exactlog.core.model.errors import DecodeError
from tests.support.event_journals import (
    TOPIC_PARTITION,
    append,
    delete,
    life_at,
    mark,
    purge,
    record,
    seq,
)

EVERYTHING = SeqRange(1, SEQ_NR_MAX)
HEAD = HeadRow(
    place=LogPosition(0, 10), segment_size=3, seq_nr=5, delete_to=2, created_ms=1, updated_ms=1, record_id=life_at(4)
)


def plan(head, *records, wanted=EVERYTHING, start=11, end=20):
    return plan_read(wanted, head=head, summary=summarize(TOPIC_PARTITION, records, start=start, end=end))


def streamed(planned, *records, next_seq_nr=1, times=1):
    """Return the events read from the log when each action is delivered `times` times."""
    reader = LogReader(planned, planned.log, next_seq_nr=next_seq_nr)
    return [row.event.payload.content for each in records for _ in range(times) for row in reader.take(each)]


# --- the offset range to read -----------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("pointer", "end", "expected"),
    [
        (None, 0, None),
        (None, 4, OffsetRange(0, 4)),
        (1, 4, OffsetRange(2, 4)),
        (2, 4, OffsetRange(3, 4)),
        (3, 4, None),
        (9, 4, None),
    ],
)
def test_log_is_needed_from_pointer_to_mark(pointer, end, expected):
    assert unreplicated_range(TOPIC_PARTITION, pointer=pointer, end=end, log_start=0) == expected


@pytest.mark.parametrize(("pointer", "log_start"), [(None, 1), (3, 5), (3, 9)])
def test_deleted_unreplicated_records_raise_head_lost(pointer, log_start):
    with pytest.raises(HeadLost, match="orders-0") as told:
        unreplicated_range(TOPIC_PARTITION, pointer=pointer, end=20, log_start=log_start)
    assert told.value.hint


def test_replicated_records_may_be_deleted_from_log():
    assert unreplicated_range(TOPIC_PARTITION, pointer=3, end=20, log_start=4) == OffsetRange(4, 20)
    assert unreplicated_range(TOPIC_PARTITION, pointer=19, end=20, log_start=50) is None


@pytest.mark.parametrize(
    ("pointer", "head", "expected"), [(None, None, -1), (7, None, 7), (7, HEAD, 10), (12, HEAD, 12), (None, HEAD, 10)]
)
def test_stored_offset_is_the_greater_of_pointer_and_head_row_offset(pointer, head, expected):
    assert stored_offset(TOPIC_PARTITION, pointer=pointer, head=head) == expected


def test_head_row_of_other_partition_is_rejected():
    with pytest.raises(Repartitioned, match=r"partition 3 .*orders-0"):
        stored_offset(TOPIC_PARTITION, pointer=7, head=replace(HEAD, place=LogPosition(3, 10)))


# --- store or log -----------------------------------------------------------------------------------------------------


def test_replicated_events_come_from_store():
    planned = plan(HEAD)

    assert (planned.path, planned.store, planned.log) == (ReadPath.STORE, SeqRange(3, 5), None)
    assert planned.state == HEAD.state


def test_unreplicated_events_come_from_log_starting_at_first_action():
    planned = plan(HEAD, append(14, 6), append(16, 7))

    assert (planned.path, planned.wanted, planned.store) == (ReadPath.STORE_THEN_LOG, SeqRange(3, 7), SeqRange(3, 7))
    assert planned.log == LogPart(offsets=OffsetRange(14, 20), before=HEAD.state)


def test_unreplicated_journal_is_read_from_log():
    planned = plan(None, append(14, 1, 3), delete(15, 1), start=0)

    assert (planned.path, planned.wanted) == (ReadPath.LOG, SeqRange(2, 3))
    assert streamed(planned, append(14, 1, 3), delete(15, 1)) == ["2@14", "3@14"]


def test_unreplicated_deletes_apply_before_streaming():
    assert plan(HEAD, delete(14, 4)).store == SeqRange(5, 5)
    assert plan(HEAD, append(12, 6), delete(14, 5)).wanted == SeqRange(6, 6)
    assert plan(HEAD, delete(14, 5)).path is ReadPath.NOTHING
    assert plan(HEAD, delete(14, SEQ_NR_MAX)).state.seq_nr == 5


def test_unreplicated_purge_hides_store():
    purged, anew = plan(HEAD, purge(14)), plan(HEAD, append(12, 6), purge(14), append(16, 1, 2), append(17, 3))

    assert (purged.path, purged.state) == (ReadPath.NOTHING, None)
    assert (anew.path, anew.wanted, anew.store) == (ReadPath.LOG, SeqRange(1, 3), None)
    assert anew.log == LogPart(offsets=OffsetRange(16, 20), before=None)


@pytest.mark.parametrize(
    ("wanted", "path", "numbers"),
    [
        (SeqRange(1, 2), ReadPath.NOTHING, None),
        (SeqRange(1, 3), ReadPath.STORE, SeqRange(3, 3)),
        (SeqRange(5, 5), ReadPath.STORE, SeqRange(5, 5)),
        (SeqRange(5, 6), ReadPath.STORE_THEN_LOG, SeqRange(5, 6)),
        (SeqRange(6, 99), ReadPath.LOG, SeqRange(6, 7)),
        (SeqRange(8, 99), ReadPath.NOTHING, None),
        (SeqRange(SEQ_NR_MAX, SEQ_NR_MAX), ReadPath.NOTHING, None),
    ],
)
def test_only_requested_range_is_read(wanted, path, numbers):
    planned = plan(HEAD, append(14, 6, 7), wanted=wanted)

    assert (planned.path, planned.wanted) == (path, numbers)
    assert planned.state.seq_nr == 7


def test_reset_journal_reads_no_rows_from_store():
    reset = replace(HEAD, seq_nr=9, delete_to=9, is_reset=True)

    planned = plan(reset, append(14, 1, 2))

    assert (planned.path, planned.wanted) == (ReadPath.LOG, SeqRange(1, 2))


def test_store_that_caught_up_needs_no_second_consumer():
    planned = plan(HEAD, append(14, 6))

    assert planned.log_after(6) is None
    assert planned.log_after(5) is planned.log_after(None) is planned.log


# --- reading the log --------------------------------------------------------------------------------------------------


def test_log_supplies_only_events_missing_from_store():
    records = [append(14, 6, 7), mark(15), append(16, 8)]
    planned = plan(HEAD, *records)

    assert streamed(planned, *records, next_seq_nr=7) == ["7@14", "8@16"]
    assert streamed(planned, *records, next_seq_nr=6, times=2) == ["6@14", "7@14", "8@16"]


def test_log_reader_agrees_with_fold():
    records = [
        append(12, 6, expect=seq(4)),  # loses to another writer
        append(13, 6, expect=seq(5)),
        append(14, 5, 7),  # a fork: only 7 is new
        append(15, 8, expect=NO_STREAM),
        append(16, 8, expect=seq(7)),
    ]

    assert streamed(plan(HEAD, *records), *records, next_seq_nr=6) == ["6@13", "7@14", "8@16"]


def test_events_of_earlier_incarnation_are_skipped():
    ended = purge(14, expect=Expectation(seq_nr=6, record_id=HEAD.record_id))
    records = [append(12, 6), ended, append(16, 1), append(17, 2, expect=seq(1))]

    planned = plan(HEAD, *records)

    assert (planned.path, planned.state.record_id) == (ReadPath.LOG, life_at(16))
    assert streamed(planned, *records) == ["1@16", "2@17"]


def test_unwanted_records_are_not_decoded():
    broken = replace(append(13, 6).action, payload=b"{")
    planned = plan(HEAD, append(14, 7), append(15, 8), wanted=SeqRange(7, 7))
    reader = LogReader(planned, planned.log, next_seq_nr=7)

    assert list(reader.take(record(13, broken))) == []  # before the offset range
    assert list(reader.take(record(25, broken))) == []  # after the offset range
    assert [row.record_id for row in reader.take(append(14, 7))] == [HEAD.record_id]
    assert reader.is_done
    assert list(reader.take(record(15, replace(broken, range=SeqRange(8, 8))))) == []


def test_malformed_wanted_event_is_error():
    broken = record(14, replace(append(14, 6).action, payload=b"{"))
    planned = plan(HEAD, broken)

    with pytest.raises(DecodeError, match="orders-0 offset 14"):
        streamed(planned, broken)


def test_log_reader_stops_at_end_of_range():
    """The reader stops even if the last requested event did not appear in the range."""
    planned = plan(HEAD, append(14, 6))
    reader = LogReader(planned, planned.log)

    assert list(reader.take(mark(18))) == []
    assert not reader.is_done
    assert list(reader.take(mark(19))) == []
    assert reader.is_done


# --- replication during a read ----------------------------------------------------------------------------------------


def test_purge_affects_only_the_incarnation_that_it_names():
    records = [append(12, 1, expect=NO_STREAM), purge(13, expect=Expectation(seq_nr=5, record_id=life_at(4)))]

    assert plan(HEAD, *records).state is None
    assert plan(None, *records).state == JournalState(1, 0, record_id=life_at(12))


def test_unreplicated_incarnation_is_purged():
    records = [append(12, 1), purge(13, expect=Expectation(seq_nr=1, record_id=life_at(12))), append(14, 1)]

    assert plan(None, *records).state == JournalState(1, 0, record_id=life_at(14))


def test_record_id_from_kafka_journal_is_honored():
    """The replicator of kafka-journal uses random record ids. Here it is mid-poll and has not moved the pointer."""
    records = [purge(11), append(12, 1), append(14, 2)]
    by_another = replace(HEAD, place=LogPosition(0, 12), seq_nr=1, delete_to=None, record_id=life_at(777))
    summary = summarize(TOPIC_PARTITION, records, start=11, end=20).since(12)

    planned = plan_read(EVERYTHING, head=by_another, summary=summary)

    assert (planned.path, planned.store, planned.state.record_id) == (
        ReadPath.STORE_THEN_LOG,
        SeqRange(1, 2),
        life_at(777),
    )
    assert streamed(planned, *records, next_seq_nr=2) == ["2@14"]
