import pytest

from exactlog.testing.history_format import Done, End
from tests.unit.testing.history_builder import FAILED, UNKNOWN, Story, abort, commit, data, plain


def offsets(outcome="done", *, is_commit=True, offset=5):
    """Return a history with one transaction that commits only an offset."""
    return Story().init().begin("a").send_offsets(offset, within="a").end("a", is_commit=is_commit, outcome=outcome)


def test_offset_of_a_committed_transaction_is_visible():
    assert offsets().read_offsets(5).kinds == set()


@pytest.mark.parametrize("found", [-1, 5])
def test_offset_of_a_transaction_with_unknown_outcome_may_be_visible_or_not(found):
    assert offsets(UNKNOWN).read_offsets(found).kinds == set()


def test_visible_offset_of_an_aborted_transaction_is_reported():
    assert offsets(is_commit=False).read_offsets(5).kinds == {"aborted-offset"}
    assert offsets(FAILED).read_offsets(5).kinds == {"aborted-offset"}


def test_offset_visible_before_the_commit_request_is_reported():
    story = Story().begin("a").send_offsets(5, within="a").read_offsets(5).end("a")

    assert story.kinds == {"aborted-offset"}


def test_offset_may_be_visible_while_the_commit_is_in_flight():
    story = Story().begin("a").send_offsets(5, within="a")
    op = story.ask(End, transaction="a", is_commit=True)

    assert story.read_offsets(5).respond(Done, op).kinds == set()


def test_missing_offset_of_a_committed_transaction_is_reported():
    assert offsets().read_offsets(-1).kinds == {"lost-offset"}
    assert Story().send_offsets(3).begin("a").send_offsets(5, within="a").end("a").read_offsets(3).kinds == {
        "lost-offset"
    }


def test_read_without_require_stable_may_return_the_previous_offset():
    assert offsets().read_offsets(-1, is_stable=False).kinds == set()


def test_offset_that_was_never_committed_is_reported():
    assert offsets().read_offsets(6).kinds == {"phantom-offset"}


def test_superseded_offset_is_reported_as_stale():
    assert Story().send_offsets(3).send_offsets(4).read_offsets(3).kinds == {"stale-offset"}
    assert Story().send_offsets(4).send_offsets(3).read_offsets(3).kinds == set()


def test_rejected_offset_must_not_be_visible():
    assert Story().send_offsets(3).send_offsets(4, outcome=FAILED).read_offsets(3).kinds == set()
    assert Story().send_offsets(4, outcome=FAILED).read_offsets(4).kinds == {"aborted-offset"}


@pytest.mark.parametrize("found", [3, 4])
def test_offset_with_unknown_outcome_may_be_visible_or_not(found):
    assert Story().send_offsets(3).send_offsets(4, outcome=UNKNOWN).read_offsets(found).kinds == set()


@pytest.mark.parametrize("found", [4, 5])
def test_plain_commit_during_a_transaction_allows_either_offset(found):
    story = Story().begin("a").send_offsets(5, within="a").send_offsets(4).end("a")

    assert story.read_offsets(found).kinds == set()


def test_unknown_commit_cannot_take_effect_after_the_next_producer_starts():
    story = offsets(UNKNOWN).init(epoch=2).begin("b", epoch=2).send_offsets(6, within="b").end("b")

    assert story.read_offsets(5).kinds == {"lost-offset"}


def test_offsets_must_match_the_records_of_a_transaction_with_unknown_outcome():
    story = Story().init().begin("a").send("x", at=0, within="a").send_offsets(5, within="a").end("a", outcome=UNKNOWN)
    story.init(epoch=2)
    committed, aborted = (data(0, "x"), commit(1)), (data(0, "x"), abort(1))

    assert Story.log(copy(story), *committed).read_offsets(5).kinds == set()
    assert Story.log(copy(story), *committed).read_offsets(-1).kinds == {"lost-offset"}
    assert Story.log(copy(story), *aborted).read_offsets(-1).kinds == set()
    assert Story.log(copy(story), *aborted).read_offsets(5).kinds == {"aborted-offset"}


def copy(story):
    other = Story()
    other.events, other.op = list(story.events), story.op
    return other


def test_offsets_are_tracked_per_group_and_partition():
    story = Story().send_offsets(3).send_offsets(4, to=1).send_offsets(5, group="h")

    assert story.read_offsets(3).read_offsets(4, of=1).read_offsets(5, group="h").kinds == set()


# --- copies ---------------------------------------------------------------------------------------------------------


def copied(*sources, reached, written=3, at=0, is_commit=True):
    """Return a history that writes records to t-0 and copies some of them to c-0 in a transaction."""
    story = Story()
    for offset in range(written):
        story.send(f"s{offset}", at=offset, worker="source")
    return round_of(story, sources, reached=reached, at=at, is_commit=is_commit)


def round_of(story, sources, *, reached, at=0, name="a", epoch=0, is_commit=True):
    story.init(epoch=epoch).begin(name, epoch=epoch)
    values = [f"{name}{number}" for number in range(len(sources))]
    if sources:
        places = [("t", 0, offset) for offset in sources]
        story.send(*values, topic="c", at=at, within=name, sources=places)
    return story.send_offsets(reached, within=name).end(name, is_commit=is_commit)


def read_all(story, *copies, written=3, found):
    source = [plain(offset, f"s{offset}") for offset in range(written)]
    return story.read_offsets(found).log(*source).log(*copies, topic="c")


def test_copy_of_all_records_below_the_committed_offset_is_valid():
    story = copied(0, 1, reached=2)

    assert read_all(story, data(0, "a0", "a1"), commit(2), found=2).kinds == set()


def test_skipped_source_record_is_reported_as_copy_missing():
    story = copied(0, reached=2)

    assert read_all(story, data(0, "a0"), commit(1), found=2).kinds == {"copy-missing"}


def test_record_copied_by_two_transactions_is_reported():
    story = round_of(copied(0, reached=1), [0, 1], reached=2, at=2, name="b", epoch=1)

    batches = data(0, "a0"), commit(1), data(2, "b0", "b1", epoch=1), commit(4, epoch=2)
    assert read_all(story, *batches, found=2).kinds == {"copy-twice"}


def test_record_copied_beyond_the_committed_offset_is_reported():
    story = copied(0, 1, reached=1)

    assert read_all(story, data(0, "a0", "a1"), commit(2), found=1).kinds == {"copy-uncounted"}


def test_copy_of_an_aborted_source_record_is_reported():
    story = Story().begin("s").send("x", at=0, within="s").end("s", is_commit=False)
    story = round_of(story, [0], reached=2, epoch=1).read_offsets(2)

    story.log(data(0, "x"), abort(1)).log(data(0, "a0", epoch=1), commit(1, epoch=2), topic="c")
    assert story.kinds == {"copy-of-nothing"}


def test_copies_in_an_aborted_transaction_are_ignored():
    story = round_of(copied(0, reached=1, is_commit=False), [0], reached=1, at=2, name="b", epoch=1)

    batches = data(0, "a0"), abort(1), data(2, "b0", epoch=1), commit(3, epoch=2)
    assert read_all(story, *batches, found=1).kinds == set()


def test_aborted_source_records_need_no_copy():
    story = Story().begin("s", pid=8).send("x", at=0, within="s").end("s", is_commit=False).send("s0", at=2)
    story = round_of(story, [2], reached=3).read_offsets(3)

    story.log(data(0, "x", pid=8), abort(1, pid=8), plain(2, "s0")).log(data(0, "a0"), commit(1), topic="c")
    assert story.kinds == set()


def test_group_that_starts_mid_log_need_not_copy_earlier_records():
    story = Story().send_offsets(1)
    for offset in range(2):
        story.send(f"s{offset}", at=offset, worker="source")
    story = round_of(story, [1], reached=2)

    assert read_all(story, data(0, "a0"), commit(1), written=2, found=2).kinds == set()


def test_copies_are_not_checked_while_a_commit_may_still_take_effect():
    story = copied(0, reached=1).begin("b", epoch=1).send_offsets(2, within="b").end("b", outcome=UNKNOWN)

    assert read_all(story, data(0, "a0"), commit(1), found=2).kinds == set()
