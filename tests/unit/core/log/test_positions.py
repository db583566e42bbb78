"""The check of a reader's position against a partition's history."""

from uuid import uuid4

import pytest
from hypothesis import given
from hypothesis import strategies as st

from exactlog.core.log.positions import (
    ChangeKind,
    EpochSource,
    EpochStart,
    PartitionHistory,
    ReadPosition,
    check_continuity,
    check_planned_read,
    check_position,
    check_written,
    parse_origin,
    print_origin,
)
from exactlog.core.model.errors import DecodeError

TOPIC_ID = str(uuid4())


def history(*epochs, start=0, end=100, topic_id=TOPIC_ID, **removed):
    entries = tuple(EpochStart(*each) for each in epochs or [(0, start)])
    return PartitionHistory(topic_id=topic_id, start_offset=start, end_offset=end, epochs=entries, **removed)


def outcome(position, now):
    change = check_position(position, now)
    return change and (change.kind, change.resume.offset)


@pytest.mark.parametrize(
    ("now", "expected"),
    [
        (history((0, 0), (1, 30)), None),
        (history((0, 0), (1, 30), (2, 50)), None),
        (history((1, 50), start=50), None),
        (history((7, 50), start=50), None),
        (history((1, 51), start=51), (ChangeKind.TRIMMED, 51)),
        (history((1, 52), start=52, deleted_records_end=50), None),
        (history((1, 52), start=52, deleted_records_end=51), (ChangeKind.TRIMMED, 52)),
        (history((0, 0), (1, 30), removed_tombstones_end=50), None),
        (history((0, 0), (1, 30), removed_tombstones_end=51), (ChangeKind.TOMBSTONES_REMOVED, 50)),
        (history((0, 0), (1, 30), topic_id=str(uuid4())), (ChangeKind.RECREATED, 0)),
        (history((0, 0), (1, 30), end=49), (ChangeKind.RESTORED, 49)),
        (history((0, 0), (1, 30), (900, 49)), (ChangeKind.RESTORED, 49)),
        (history((0, 0), (900, 20)), (ChangeKind.RESTORED, 20)),
        (history((7, 50), start=50, deleted_records_epoch=1), None),
        (history((7, 60), start=60, deleted_records_epoch=7), (ChangeKind.TRIMMED, 60)),
        (history((900, 50), start=50, deleted_records_epoch=900), (ChangeKind.RESTORED, 50)),
        (history((900, 52), start=52, deleted_records_end=50, deleted_records_epoch=900), (ChangeKind.RESTORED, 52)),
        (history((900, 40), start=40), (ChangeKind.RESTORED, 40)),
    ],
)
def test_position_is_checked_against_each_change(now, expected):
    assert outcome(history((0, 0), (1, 30)).begin(50), now) == expected


def test_position_in_an_abandoned_restore_is_rejected_by_the_original_log():
    assert outcome(history((0, 0), (900, 20)).begin(50), history((0, 0), (1000, 80)))[0] is ChangeKind.RESTORED


def test_position_at_the_start_of_an_empty_log_notices_a_restore():
    assert outcome(history(start=50, end=50).begin(50), history((0, 0), (900, 20))) == (ChangeKind.RESTORED, 20)


def test_restore_that_may_have_undone_a_commit_of_read_records_is_reported():
    position = history().advance(ReadPosition(0), 50, stable_end=70)

    assert outcome(position, history((0, 0), (900, 60))) == (ChangeKind.RESTORED, 50)
    assert outcome(position, history((0, 0), (900, 70))) is None


def test_tombstones_whose_values_the_reader_never_saw_are_no_loss():
    compacted = history(compacted_end=80)
    position = compacted.advance(compacted.begin(0), 50)

    assert outcome(position, history(removed_tombstones_end=80)) is None
    assert outcome(position, history(removed_tombstones_end=81)) == (ChangeKind.TOMBSTONES_REMOVED, 50)


def test_bare_offset_is_checked_against_the_range():
    assert outcome(ReadPosition(50), history((0, 0), (900, 20))) is None
    assert outcome(ReadPosition(50), history(end=49)) == (ChangeKind.RESTORED, 49)
    assert outcome(ReadPosition(50), history(start=51)) == (ChangeKind.TRIMMED, 51)


@given(st.integers(0, 100), st.integers(0, 100), st.integers(0, 100), st.integers(0, 100))
def test_accepted_loss_resumes_at_a_position_that_passes(offset, start, fork, tombstones):
    now = history(
        *[(0, start)][: fork > start], (900, max(start, fork)), start=start, removed_tombstones_end=tombstones
    )

    change = check_position(history().begin(offset), now)

    assert change is None or check_position(change.resume, now) is None


@given(st.none() | st.uuids().map(str), st.none() | st.integers(0, 2**31 - 1), st.integers(0, 2**63 - 1))
def test_origin_text_round_trips(topic_id, epoch, compacted_end):
    position = ReadPosition(7, topic_id, epoch, compacted_end)

    assert parse_origin(print_origin(position), offset=7) == position


@pytest.mark.parametrize("text", ["x", "@abc", "@.-1", "@.1.2.3.4"])
def test_malformed_origin_is_rejected(text):
    with pytest.raises(DecodeError):
        parse_origin(text, offset=0)


def test_compaction_is_a_loss_only_for_readers_that_need_what_it_removed():
    compacted = history(compacted_end=70, removed_tombstones_end=60)
    change = check_position(ReadPosition(65), compacted, needs_every_record=True)
    assert (change.kind, change.resume.offset) == (ChangeKind.TRIMMED, 70)
    assert check_position(ReadPosition(65), compacted) is None
    assert check_position(ReadPosition(50), compacted, needs_tombstones=False) is None


@pytest.mark.parametrize(
    ("found", "restored_epoch", "accepting"),
    [
        (500, 0, set(EpochSource)),
        (599, 0, {EpochSource.LEADER_BEFORE_WRITE, EpochSource.LEADER_AFTER_WRITE}),
        (600, 0, set()),
        (499, 0, {EpochSource.LEADER_AFTER_WRITE}),
        (499, 900, set()),
    ],
)
def test_writer_epoch_may_differ_by_an_election_but_not_by_a_restore(found, restored_epoch, accepting):
    now = history((found, 0), restored_epoch=restored_epoch)
    position = ReadPosition(50, TOPIC_ID, 500)
    assert {source for source in EpochSource if check_continuity(position, now, source) is None} == accepting


def test_reader_of_a_past_version_is_checked_against_its_start():
    assert check_position(ReadPosition(10), history(start=50), readable_from=10) is None
    assert check_position(ReadPosition(10), history(start=50), readable_from=11).resume.offset == 11


def test_deleted_marker_is_not_a_loss_unless_the_broker_reports_a_record():
    assert check_position(ReadPosition(49), history(start=50), is_at_marker=True) is None
    for offset, now in ((48, history(start=50)), (49, history(start=50, deleted_records_end=50))):
        assert check_position(ReadPosition(offset), now, is_at_marker=True).kind is ChangeKind.TRIMMED


def test_fewer_versions_mean_a_restore_only_without_an_epoch():
    assert check_position(ReadPosition(50), history(), has_fewer_versions=True).kind is ChangeKind.RESTORED
    assert check_position(ReadPosition(50, epoch=0), history(), has_fewer_versions=True) is None


@pytest.mark.parametrize(
    ("now", "expected"),
    [
        (history(end=30), None),
        (history(end=50), None),
        (history(end=30, topic_id="other"), ChangeKind.RECREATED),
        (history((0, 0), (100, 50)), ChangeKind.RESTORED),
        (history(removed_tombstones_end=45), ChangeKind.TOMBSTONES_REMOVED),
    ],
)
def test_planned_read_may_reach_into_the_unpublished_tail(now, expected):
    change = check_planned_read(history().begin(40), history().begin(60), now, needs_tombstones=True)
    assert (change and change.kind) is expected


def test_writer_whose_commit_survived_a_restore_has_lost_nothing():
    written = history().begin(100)
    assert check_written(written, history(end=90), has_last_commit=True) is None
    assert check_written(written, history(end=90), has_last_commit=False).kind is ChangeKind.RESTORED
    assert check_written(written, history(topic_id="other"), has_last_commit=True).kind is ChangeKind.RECREATED
