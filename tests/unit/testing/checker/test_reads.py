import pytest

from exactlog.testing.history_format import End, EndOffset, EndOffsetRead, Poll, Polled
from tests.unit.testing.history_builder import FAILED, UNKNOWN, Story, abort, commit, data, plain, transaction

ALL = {"high_watermark": 9, "last_stable_offset": 9, "log_start_offset": 0}

# --- aborted reads --------------------------------------------------------------------------------------------------


def test_aborted_record_returned_to_read_committed_is_reported():
    assert transaction("x", is_commit=False).poll((0, "x")).kinds == {"aborted-read"}


def test_read_uncommitted_may_return_aborted_records():
    story = transaction("x", is_commit=False).poll((0, "x"), is_committed=False)

    assert story.log(data(0, "x"), abort(1)).kinds == set()


@pytest.mark.parametrize("outcome", [FAILED, None])
def test_read_of_an_uncommitted_record_is_reported(outcome):
    story = Story().begin("a").send("x", at=0, within="a")
    if outcome:
        story.end("a", outcome=outcome)

    assert story.poll((0, "x")).kinds == {"aborted-read"}


def test_read_of_a_rejected_record_is_reported():
    assert Story().send("x", outcome=FAILED).poll((0, "x")).kinds == {"aborted-read"}


def test_record_read_before_the_commit_request_is_reported():
    story = Story().begin("a").send("x", at=0, within="a").poll((0, "x")).end("a")

    assert story.kinds == {"early-read"}


def test_record_may_be_read_while_the_commit_is_in_flight():
    story = Story().begin("a").send("x", at=0, within="a")
    story.ask(End, transaction="a", is_commit=True)

    assert story.poll((0, "x")).kinds == set()


def test_record_with_unknown_outcome_must_be_committed_once_it_is_read():
    story = Story().begin("a").send("x", at=0, within="a").end("a", outcome=UNKNOWN).poll((0, "x"))

    assert story.kinds == set()
    assert "aborted-read" in story.log(data(0, "x"), abort(1)).kinds


def test_transaction_that_was_partly_read_must_not_lose_records():
    story = Story().begin("a").send("x", at=0, within="a").send("y", to=1, at=0, within="a").end("a", outcome=UNKNOWN)

    assert "lost-write" in story.poll((0, "x")).log(of=1).kinds


def test_read_committed_must_stop_before_the_last_stable_offset():
    told = {"high_watermark": 1, "last_stable_offset": 0}

    assert Story().send("x", at=0).poll((0, "x"), **told).kinds == {"unstable-read"}
    assert Story().send("x", at=0).poll((0, "x"), is_committed=False, **told).kinds == set()


# --- skipped and repeated -------------------------------------------------------------------------------------------


def test_skipped_record_is_reported():
    story = Story().send("x", at=0).send("y", at=1).log(plain(0, "x"), plain(1, "y"))

    assert story.poll((1, "y"), start=0, end=2).kinds == {"skipped-record"}


def test_skipped_record_is_detected_from_its_acknowledgement_without_a_log():
    assert Story().send("x", at=0).send("y", at=1).poll((1, "y"), start=0, end=2).kinds == {"skipped-record"}


def test_aborted_records_may_be_skipped_only_by_read_committed():
    story = transaction("x", is_commit=False).send("y", at=2).log(data(0, "x"), abort(1), plain(2, "y"))

    assert story.poll((2, "y"), start=0, end=3, aborted=((7, 0),)).kinds == set()
    assert story.poll((2, "y"), start=0, end=3, is_committed=False, session="all").kinds == {"skipped-record"}


def test_skipped_record_of_an_open_transaction_is_reported_after_the_commit():
    story = Story().begin("a").send("x", at=0, within="a").send("y", at=1).poll((1, "y"), start=0, end=2).end("a")

    assert "skipped-record" in story.kinds


def test_poll_without_a_position_continues_after_the_last_record():
    story = Story().send("x", at=0).send("y", at=1).send("z", at=2).poll((0, "x"), start=-1)

    assert story.poll((2, "z"), start=-1).kinds == {"skipped-record"}


def test_records_below_the_log_start_do_not_count_as_skipped():
    story = Story().send("x", at=0).send("y", at=1)

    assert story.poll((1, "y"), start=0, end=2, log_start_offset=1).kinds == set()


def test_backward_read_within_a_session_is_reported():
    story = Story().send("x", at=0).poll((0, "x"), start=0, end=1).poll((0, "x"), start=-1)

    assert story.kinds == {"nonmonotonic-read"}


def test_record_below_the_poll_position_is_reported():
    assert Story().send("x", at=0).send("y", at=1).poll((0, "x"), start=1).kinds == {"nonmonotonic-read"}


def test_records_out_of_order_within_a_poll_are_reported():
    story = Story().send("x", at=0).send("y", at=1).poll((1, "y"), (0, "x"), start=0, end=2)

    assert story.kinds == {"nonmonotonic-read"}


def test_new_session_may_start_at_any_offset():
    story = Story().send("x", at=0).poll((0, "x"), start=0, end=1)

    assert story.poll((0, "x"), start=0, end=1, session="other").kinds == set()


def test_two_values_at_one_offset_are_reported():
    story = Story().send("x", at=0).send("y", at=0, outcome=UNKNOWN).poll((0, "x")).poll((0, "y"), session="other")

    assert "replay-differs" in story.kinds


def test_polled_value_that_differs_from_the_log_is_reported():
    story = Story().send("x", at=0).send("y", outcome=UNKNOWN).poll((0, "y")).log(plain(0, "x"))

    assert "replay-differs" in story.kinds


@pytest.mark.parametrize("partition", [0, 1])
def test_record_never_sent_to_the_partition_is_a_phantom(partition):
    story = Story().send("x", to=1 - partition) if partition else Story()

    assert story.poll((0, "x"), of=partition).kinds == {"phantom-record"}


# --- offsets of a partition -----------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("told", "kind"),
    [
        ("last_stable_offset", "stable-offset-back"),
        ("high_watermark", "high-watermark-back"),
        ("log_start_offset", "log-start-back"),
    ],
)
def test_partition_offset_that_decreases_is_reported(told, kind):
    assert Story().poll(**{told: 5}).poll(**{told: 4}).kinds == {kind}
    assert Story().poll(**{told: 5}).poll(**{told: 5}).kinds == set()


def test_listed_end_offset_that_decreases_is_reported():
    assert Story().end_offset(5).end_offset(4).kinds == {"stable-offset-back"}
    assert Story().end_offset(5).end_offset(4, is_committed=False).kinds == set()
    assert Story().poll(high_watermark=5).end_offset(4, is_committed=False).kinds == {"high-watermark-back"}


def test_concurrent_end_offset_responses_may_arrive_in_any_order():
    story = Story()
    first = story.ask(EndOffset, topic="t", partition=0, is_committed=True)
    story.end_offset(5).respond(EndOffsetRead, first, offset=4)

    assert story.kinds == set()


def test_end_offsets_are_tracked_per_partition():
    assert Story().poll(high_watermark=5).poll(high_watermark=4, of=1).kinds == set()


def test_last_stable_offset_above_the_high_watermark_is_reported():
    assert Story().poll(high_watermark=3, last_stable_offset=4).kinds == {"stable-offset-too-high"}


@pytest.mark.parametrize(("stable", "kinds"), [(0, set()), (1, {"stable-offset-too-high"})])
def test_last_stable_offset_past_an_open_record_is_reported(stable, kinds):
    story = Story().begin("a").send("x", at=0, within="a").poll(high_watermark=1, last_stable_offset=stable).end("a")

    assert story.log(data(0, "x"), commit(1)).kinds == kinds


def test_last_stable_offset_is_checked_against_the_log_at_the_time_of_the_read():
    story = Story().begin("a").send("x", at=0, within="a").send("y", at=1, worker="v").end("a")
    story.poll((0, "x"), (1, "y"), start=0, end=3, high_watermark=3, last_stable_offset=3)

    assert story.log(data(0, "x"), plain(1, "y"), commit(2)).kinds == set()


def test_last_stable_offset_that_lags_in_the_final_read_is_reported():
    assert transaction("x").log(data(0, "x"), commit(1), stable=0).kinds == {"stable-offset-behind"}
    assert transaction("x").log(data(0, "x"), commit(1), stable=0, is_final=False).kinds == set()


# --- aborted lists --------------------------------------------------------------------------------------------------


def aborted_twice():
    """Return a history where producer 7 writes x at 0, producer 8 writes y at 1, and 8 aborts before 7."""
    story = Story().begin("a").begin("b", transactional_id="other", pid=8)
    story.send("x", at=0, within="a").send("y", at=1, within="b", worker="v")
    story.end("b", is_commit=False).end("a", is_commit=False).send("z", at=4, worker="u")
    return story.log(data(0, "x"), data(1, "y", pid=8), abort(2, pid=8), abort(3), plain(4, "z"))


@pytest.mark.parametrize(
    ("start", "aborted"),
    [(0, ((7, 0), (8, 1))), (1, ((7, 0), (8, 1))), (2, ((7, 0), (8, 1))), (3, ((7, 0),)), (4, ())],
)
def test_aborted_list_must_name_every_transaction_that_overlaps_the_fetch(start, aborted):
    assert aborted_twice().poll((4, "z"), start=start, end=5, aborted=aborted).kinds == set()
    for missing in aborted:
        rest = tuple(entry for entry in aborted if entry != missing)
        assert aborted_twice().poll((4, "z"), start=start, end=5, aborted=rest).kinds == {"aborted-list-wrong"}


def test_aborted_list_with_a_transaction_that_ended_earlier_is_reported():
    story = aborted_twice().poll((4, "z"), start=4, end=5, aborted=((7, 0),))

    assert story.kinds == {"aborted-list-wrong"}


def test_aborted_list_with_a_committed_transaction_is_reported():
    story = transaction("x").log(data(0, "x"), commit(1)).poll((0, "x"), start=0, end=2, aborted=((7, 0),))

    assert story.kinds == {"aborted-list-wrong"}


def test_aborted_list_may_name_a_transaction_that_starts_after_the_fetch():
    assert aborted_twice().poll(start=0, end=1, aborted=((7, 0), (8, 1))).kinds == set()
    assert aborted_twice().poll(start=0, end=1, aborted=((7, 0),)).kinds == set()


def test_aborted_list_of_an_empty_fetch_may_be_empty():
    assert aborted_twice().poll(start=2, end=2, aborted=()).kinds == set()


def test_unsorted_aborted_list_has_its_own_finding_kind():
    story = aborted_twice().poll((4, "z"), start=0, end=5, aborted=((8, 1), (7, 0)))

    assert story.kinds == {"aborted-list-unsorted"}


def test_aborted_list_with_a_duplicate_entry_is_reported():
    story = aborted_twice().poll((4, "z"), start=3, end=5, aborted=((7, 0), (7, 0)))

    assert story.kinds == {"aborted-list-wrong"}


@pytest.mark.parametrize(("aborted", "kinds"), [(None, set()), ((), set()), (((7, 0),), {"aborted-list-wrong"})])
def test_read_uncommitted_must_not_get_aborted_transactions(aborted, kinds):
    story = transaction("x", is_commit=False).log(data(0, "x"), abort(1))

    assert story.poll((0, "x"), start=0, end=2, is_committed=False, aborted=aborted).kinds == kinds


def test_aborted_list_is_not_checked_for_a_transaction_below_the_log_start():
    story = transaction("x", "y", is_commit=False).log(data(1, "y"), abort(2), start=1)

    assert story.poll(start=2, end=3, aborted=((7, 0), (7, 1))).kinds == set()


def test_poll_without_a_response_gives_no_findings():
    story = Story().send("x", at=0)
    op = story.ask(Poll, session="s", topic="t", partition=0, is_committed=True, position=0)

    assert story.end_as(UNKNOWN, op, Polled).kinds == set()
