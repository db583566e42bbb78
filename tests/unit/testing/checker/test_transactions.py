import pytest

from exactlog.testing.history_format import Init, Initialised
from tests.unit.testing.history_builder import FAILED, UNKNOWN, Story, abort, commit, data, idempotent, transaction


def two_partitions(*, outcome="done", is_commit=True, **fields):
    """Return a history with one transaction that writes x to partition 0 and y to partition 1."""
    story = Story().init().begin("a", **fields).send("x", at=0, within="a").send("y", to=1, at=0, within="a")
    return story.end("a", is_commit=is_commit, outcome=outcome)


# --- atomicity ------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("end", [commit, abort])
def test_transaction_with_unknown_outcome_may_commit_or_abort(end):
    story = two_partitions(outcome=UNKNOWN)

    assert story.log(data(0, "x"), end(1)).log(data(0, "y"), end(1), of=1).kinds == set()


def test_transaction_with_unknown_outcome_may_still_be_open():
    story = two_partitions(outcome=UNKNOWN)

    assert story.log(data(0, "x"), stable=0).log(data(0, "y"), of=1, stable=0).kinds == set()


@pytest.mark.parametrize("outcome", [UNKNOWN, "done"])
def test_transaction_committed_in_only_one_partition_is_torn(outcome):
    story = two_partitions(outcome=outcome).log(data(0, "x"), commit(1)).log(data(0, "y"), abort(1), of=1)

    assert "torn-transaction" in story.kinds


def test_partly_lost_transaction_is_torn():
    story = two_partitions(outcome=UNKNOWN).log(data(0, "x"), commit(1)).log(of=1)

    assert story.kinds == {"torn-transaction", "lost-write"}


def test_unacknowledged_record_may_be_missing_from_a_committed_transaction():
    story = Story().begin("a").send("x", at=0, within="a").send("y", to=1, within="a", outcome=UNKNOWN).end("a")

    assert story.log(data(0, "x"), commit(1)).log(of=1).kinds == set()


def test_two_transactions_of_one_producer_may_end_differently():
    story = transaction("x").begin("b", epoch=1).send("y", at=2, within="b").end("b", is_commit=False)

    assert story.log(data(0, "x"), commit(1), data(2, "y", epoch=1), abort(3, epoch=2)).kinds == set()


def test_transaction_both_committed_and_aborted_is_reported():
    story = transaction("x").end("a", is_commit=False).log(data(0, "x"), commit(1))

    assert story.kinds == {"contradicting-ends"}


def test_repeated_commit_and_rejected_abort_are_valid():
    story = transaction("x").end("a").end("a", is_commit=False, outcome=FAILED).log(data(0, "x"), commit(1))

    assert story.kinds == set()


@pytest.mark.parametrize("outcome", [FAILED, "done"])
def test_empty_transaction_is_valid(outcome):
    assert Story().init().begin("a").end("a", is_commit=False, outcome=outcome).log().kinds == set()


# --- fencing --------------------------------------------------------------------------------------------------------


def test_write_by_a_fenced_producer_is_reported():
    story = Story().init(epoch=0).begin("a").init(epoch=1).send("x", at=0, within="a")

    assert story.kinds == {"fenced-write"}


def test_offsets_from_a_fenced_producer_are_reported():
    story = Story().init(epoch=0).begin("a").init(epoch=1).send_offsets(5, within="a")

    assert story.kinds == {"fenced-write"}


def test_commit_by_a_fenced_producer_is_reported():
    story = Story().init(epoch=0).begin("a").send("x", at=0, within="a").init(epoch=2).end("a")

    assert story.kinds == {"fenced-commit"}


def test_rejected_requests_of_a_fenced_producer_are_valid():
    story = Story().init(epoch=0).begin("a").send("x", at=0, within="a").init(epoch=2)
    story.send("y", within="a", outcome=FAILED).end("a", outcome=FAILED)

    assert story.log(data(0, "x"), abort(1)).kinds == set()


def test_commit_requested_before_fencing_may_be_confirmed_afterwards():
    story = (
        Story().init(epoch=0).begin("a").send("x", at=0, within="a").end("a", outcome=UNKNOWN).init(epoch=2).end("a")
    )

    assert story.log(data(0, "x"), commit(1)).kinds == set()


def test_producer_with_another_transactional_id_does_not_fence():
    story = Story().init(epoch=0).begin("a").init("other", pid=8, epoch=5).send("x", at=0, within="a").end("a")

    assert story.log(data(0, "x"), commit(1)).kinds == set()


def test_late_init_response_with_an_older_epoch_does_not_fence():
    story = Story()
    late = story.ask(Init, transactional_id="id")
    story.init(epoch=3).begin("a", epoch=3).respond(Initialised, late, producer_id=7, producer_epoch=2)
    story.send("x", at=0, within="a").end("a")

    assert story.log(data(0, "x", epoch=3), commit(1, epoch=4)).kinds == set()


def test_producer_with_an_exhausted_epoch_is_fenced_by_the_next_producer_id():
    story = Story().init(epoch=32766).begin("a", epoch=32766).init(pid=8, epoch=0).send("x", at=0, within="a")

    assert story.kinds == {"fenced-write"}


# --- markers --------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("is_commit", [True, False])
def test_ended_transaction_without_a_marker_is_reported(is_commit):
    story = transaction("x", is_commit=is_commit).log(data(0, "x"), stable=0)

    assert story.kinds == {"missing-marker"}


def test_fenced_transaction_without_a_marker_is_reported():
    story = Story().init().begin("a").send("x", at=0, within="a").init(epoch=2).log(data(0, "x"), stable=0)

    assert story.kinds == {"missing-marker"}


def test_open_transaction_needs_no_marker():
    assert Story().init().begin("a").send("x", at=0, within="a").log(data(0, "x"), stable=0).kinds == set()


def test_marker_may_be_missing_before_the_final_read():
    assert transaction("x").log(data(0, "x"), stable=0, is_final=False).kinds == set()


def test_transaction_committed_in_one_partition_needs_markers_in_all():
    story = two_partitions(outcome=UNKNOWN).log(data(0, "x"), commit(1)).log(data(0, "y"), of=1, stable=0)

    assert story.kinds == {"missing-marker"}


def test_missing_marker_between_two_committed_transactions_is_reported():
    story = transaction("x").begin("b", epoch=1).send("y", at=1, within="b").end("b")

    assert story.log(data(0, "x"), data(1, "y", epoch=1), commit(2, epoch=2)).kinds == {"missing-marker"}


def test_second_marker_is_reported():
    assert transaction("x").log(data(0, "x"), commit(1), commit(2)).kinds == {"extra-marker"}


def test_second_marker_of_an_unknown_producer_is_reported():
    story = Story().log(data(0, None), commit(1), commit(2))

    assert story.kinds == {"extra-marker"}


@pytest.mark.parametrize("later", [{"coordinator_epoch": 1}, {"leader_epoch": 1}])
def test_marker_repeated_after_a_restart_is_valid(later):
    assert transaction("x").log(data(0, "x"), commit(1), commit(2, **later)).kinds == set()


@pytest.mark.parametrize("outcome", [FAILED, UNKNOWN])
def test_marker_without_records_is_valid_after_an_unsuccessful_send(outcome):
    story = Story().init().begin("a").send("x", within="a", outcome=outcome).end("a", is_commit=False)

    assert story.log(abort(0)).kinds == set()


def test_marker_in_a_partition_outside_the_transaction_is_reported():
    assert transaction("x").log(data(0, "x"), commit(1)).log(commit(0), of=1).kinds == {"extra-marker"}


def test_transaction_without_records_accounts_for_only_one_marker():
    story = Story().init().begin("a").send("x", within="a", outcome=UNKNOWN).end("a", is_commit=False)

    assert story.log(abort(0), abort(1)).kinds == {"extra-marker"}


@pytest.mark.parametrize(("is_commit", "wrong"), [(True, abort), (False, commit)])
def test_marker_of_the_wrong_type_is_reported(is_commit, wrong):
    story = transaction("x", is_commit=is_commit).log(data(0, "x"), wrong(1))

    assert "wrong-marker" in story.kinds


def test_commit_marker_of_a_transaction_that_never_ended_is_reported():
    assert Story().begin("a").send("x", at=0, within="a").log(data(0, "x"), commit(1)).kinds == {"wrong-marker"}


def test_marker_with_an_older_epoch_than_its_records_is_reported():
    story = transaction("x", epoch=3).log(data(0, "x", epoch=3), commit(1, epoch=2))

    assert story.kinds == {"wrong-marker", "epoch-back"}


def test_fencing_marker_is_valid_in_both_transaction_versions():
    for version in (1, 2):
        story = Story().init().begin("a", version=version).send("x", at=0, within="a").init(epoch=2)
        assert story.log(data(0, "x"), abort(1, epoch=1)).kinds == set()


def test_transactions_of_one_epoch_each_have_a_marker():
    story = transaction("x", version=1).begin("b", version=1).send("y", at=2, within="b").end("b", is_commit=False)

    assert story.log(data(0, "x"), commit(1, epoch=0), data(2, "y"), abort(3, epoch=0)).kinds == set()


def test_marker_of_another_producer_does_not_end_a_transaction():
    story = transaction("x").log(data(0, "x"), commit(1, pid=8), stable=0)

    assert story.kinds == {"missing-marker"}


# --- epochs and sequences -------------------------------------------------------------------------------------------


def test_record_with_an_older_epoch_after_a_newer_one_is_reported():
    story = Story().send("x", worker="a").send("y", worker="b")

    assert story.log(idempotent(0, "x", epoch=1), idempotent(1, "y", epoch=0)).kinds == {"epoch-back"}


@pytest.mark.parametrize("sequence", [0, 2])
def test_repeated_or_skipped_sequence_is_reported(sequence):
    story = Story().send("x").send("y").log(idempotent(0, "x"), idempotent(1, "y", sequence=sequence))

    assert story.kinds == {"sequence-broken"}


def test_new_epoch_that_does_not_start_at_sequence_0_is_reported():
    story = Story().send("x").send("y").log(idempotent(0, "x"), idempotent(1, "y", epoch=1, sequence=1))

    assert story.kinds == {"sequence-broken"}


def test_sequence_restarts_with_each_epoch_and_wraps_after_the_maximum():
    story = Story().send("x", "y").send("z").send("u")
    batches = idempotent(0, "x", "y", sequence=2**31 - 2), idempotent(2, "z"), idempotent(3, "u", epoch=1)

    assert story.log(*batches).kinds == set()


def test_sequences_in_internal_topics_are_not_checked():
    batches = [data(offset, None, sequence=0) for offset in range(2)]

    assert Story().log(*batches, topic="__consumer_offsets", stable=0).kinds == set()
