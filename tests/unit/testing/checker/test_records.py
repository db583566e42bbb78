import re

import pytest

from tests.unit.testing.history_builder import (
    DONE,
    FAILED,
    UNKNOWN,
    Story,
    abort,
    commit,
    data,
    idempotent,
    plain,
    transaction,
)


def test_acknowledged_record_missing_from_the_log_is_lost():
    assert Story().send("x", at=0).log(start=0, end=0).kinds == {"lost-write"}


def test_committed_transactional_record_missing_from_the_log_is_lost():
    story = transaction("x", "y").log(start=0, end=0)

    assert story.kinds == {"lost-write"}
    assert "'x'" in str(story.report())


def test_committed_record_followed_by_an_abort_marker_is_lost():
    assert transaction("x").log(data(0, "x"), abort(1)).kinds == {"lost-write", "wrong-marker"}


@pytest.mark.parametrize("outcome", [UNKNOWN, FAILED])
def test_unacknowledged_record_may_be_missing(outcome):
    assert Story().send("x", outcome=outcome).log(start=0, end=0).kinds == set()


def test_record_acknowledged_after_the_log_read_may_be_missing():
    assert Story().log(start=0, end=0).send("x", at=0).kinds == set()


def test_record_below_the_log_start_is_not_lost():
    assert Story().send("x", at=0).send("y", at=1).log(plain(1, "y"), start=1).kinds == set()


def test_record_stored_twice_is_a_duplicate():
    story = Story().send("x", at=0).log(idempotent(0, "x"), idempotent(1, "x", sequence=1))

    assert "duplicate" in story.kinds


def test_record_in_two_partitions_is_a_duplicate_and_a_phantom():
    story = Story().send("x", at=0).log(idempotent(0, "x")).log(idempotent(0, "x"), of=1)

    assert story.kinds == {"duplicate", "phantom-record"}


def test_non_idempotent_producer_may_write_duplicates():
    assert Story().send("x", at=0, is_idempotent=False).log(plain(0, "x"), plain(1, "x")).kinds == set()


def test_record_that_was_never_sent_is_a_phantom():
    assert Story().log(plain(0, "x")).kinds == {"phantom-record"}


def test_rejected_record_in_the_log_is_reported():
    assert Story().send("x", outcome=FAILED).log(idempotent(0, "x")).kinds == {"refused-write"}


def test_record_at_another_offset_than_acknowledged_is_reported():
    assert Story().send("x", at=0).send("y", at=0).log(plain(0, "x"), plain(1, "y")).kinds == {"wrong-offset"}


def test_record_without_an_acknowledged_offset_may_be_anywhere():
    assert Story().send("x", at=0).send("y").log(plain(0, "x"), plain(1, "y")).kinds == set()


def test_swapped_records_of_one_producer_are_reported():
    story = Story().send("x").send("y").log(plain(0, "y"), plain(1, "x"))

    assert story.kinds == {"reordered"}


def test_swapped_records_of_one_batch_are_reported():
    assert Story().send("x", "y").log(plain(0, "y", "x")).kinds == {"reordered"}


def test_records_of_two_producers_may_be_in_any_order():
    assert Story().send("x", worker="a").send("y", worker="b").log(plain(0, "y"), plain(1, "x")).kinds == set()


def test_records_in_different_partitions_may_be_in_any_order():
    story = Story().send("x", worker="a").send("y", worker="a", to=1)

    assert story.log(plain(0, "x")).log(plain(0, "y"), of=1).kinds == set()


def test_log_reads_that_differ_are_reported():
    story = Story().send("x", at=0).send("y", at=0, outcome=UNKNOWN)

    assert "replay-differs" in story.log(plain(0, "x")).log(plain(0, "y")).kinds


def test_log_read_that_is_shorter_than_an_earlier_one_is_reported():
    story = Story().send("x").send("y", outcome=UNKNOWN).log(plain(0, "x"), plain(1, "y")).log(plain(0, "x"))

    assert story.kinds == {"high-watermark-back", "stable-offset-back"}


def test_marker_that_changes_type_is_reported():
    story = Story().begin("a").send("x", at=0, within="a").end("a", outcome=UNKNOWN)

    assert "replay-differs" in story.log(data(0, "x"), abort(1)).log(data(0, "x"), commit(1)).kinds


def test_log_may_grow_and_be_trimmed_between_reads():
    story = Story().send("x", at=0).send("y", at=1).log(plain(0, "x"), plain(1, "y"), is_final=False)

    assert story.send("z", at=2).log(plain(1, "y"), plain(2, "z"), start=1).kinds == set()


@pytest.mark.parametrize(
    "batches",
    [
        (plain(0, "x"), plain(2, "y")),
        (plain(0, "x"), plain(0, "y")),
        (plain(1, "y"), plain(0, "x")),
    ],
)
def test_non_contiguous_batches_are_reported(batches):
    story = Story().send("x", worker="a").send("y", worker="b").log(*batches, start=0, end=3)

    assert "offsets-broken" in story.kinds


def test_high_watermark_past_the_last_batch_is_reported():
    assert "offsets-broken" in Story().send("x").log(plain(0, "x"), end=5).kinds


def test_log_start_inside_the_first_batch_is_valid():
    assert Story().send("x", "y", at=0).log(plain(0, "x", "y"), start=1).kinds == set()


def test_lost_record_is_reported_in_its_own_partition():
    story = Story().send("x", at=0).send("y", to=1, at=0).log(plain(0, "x")).log(start=0, end=0, of=1)

    assert [(str(found.kind), found.where) for found in story.report().findings] == [("lost-write", "t-1@0")]


def test_finding_has_description_location_and_lines():
    (found,) = Story().send("x", at=0, outcome=DONE).log(start=0, end=0).report().findings

    assert re.fullmatch(r"lost-write: t-0@0: .*'x'.*\(line 2, 3\)", str(found))
