"""The state transitions of a journal, expectations, and sequence number checks."""

import pytest

from exactlog.core.journal import state as states
from exactlog.core.journal.action_fold import apply_action
from exactlog.core.journal.conflict import Conflict
from exactlog.core.journal.errors import JournalInputError
from exactlog.core.journal.expectation import ANY, EXISTS, NO_STREAM, Expectation, expectation_of
from exactlog.core.journal.keys import (
    SEQ_NR_MAX,
    JournalKey,
    SeqRange,
    check_range,
    check_seq_nr,
    record_id_of,
)
from exactlog.core.journal.state import JournalState
from exactlog.core.model.ids import TopicPartition
from tests.support.event_journals import append, life_at, mark, seq

OLD, NEW = life_at(1), life_at(99)
RESET = JournalState(7, 7, is_reset=True, record_id=OLD)
JOURNAL = JournalState(5, 2, record_id=OLD)


# --- state transitions ------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("before", "first", "last", "after"),
    [
        (None, 1, 2, JournalState(2, 0, record_id=NEW)),
        (None, 5, 7, JournalState(7, 4, record_id=NEW)),
        (RESET, 8, 8, JournalState(8, 7, record_id=OLD)),
        (RESET, 1, 2, JournalState(2, 0, record_id=OLD)),
        (JOURNAL, 6, 7, JournalState(7, 2, record_id=OLD)),
        (JOURNAL, 9, 9, JournalState(9, 2, record_id=OLD)),
        (JOURNAL, 4, 6, JournalState(6, 2, record_id=OLD)),
        (JOURNAL, 4, 5, JOURNAL),
    ],
)
def test_append_advances_seq_nr_and_never_decreases_it(before, first, last, after):
    assert states.append(before, first=first, last=last, record_id=NEW) == after


@pytest.mark.parametrize(
    ("before", "to", "after"),
    [
        (None, 3, JournalState(3, 3, is_reset=True, record_id=NEW)),
        (RESET, 9, JournalState(9, 9, is_reset=True, record_id=OLD)),
        (RESET, 3, RESET),
        (JOURNAL, 1, JOURNAL),
        (JOURNAL, 4, JournalState(5, 4, record_id=OLD)),
        (JOURNAL, 5, JournalState(5, 5, record_id=OLD)),
        (JOURNAL, SEQ_NR_MAX, JournalState(5, 5, record_id=OLD)),
    ],
)
def test_delete_is_capped_at_last_event_and_never_decreases(before, to, after):
    assert states.delete(before, to=to, record_id=NEW) == after


def test_next_free_seq_nr_follows_state():
    assert [states.next_free_seq_nr(state) for state in (None, RESET, JOURNAL)] == [1, 1, 6]


def test_no_op_returns_same_state():
    assert apply_action(JOURNAL, mark(3)) is JOURNAL
    assert apply_action(JOURNAL, append(3, 4, 5)) is JOURNAL
    assert apply_action(JOURNAL, append(3, 6, expect=seq(4))) is JOURNAL


# --- expectations -----------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("expect", "of_none", "of_reset", "of_journal"),
    [
        (ANY, True, True, True),
        (NO_STREAM, True, False, False),
        (EXISTS, False, True, True),
        (seq(7), False, True, False),
        (seq(5), False, False, True),
        (Expectation(record_id=OLD), False, True, True),
        (Expectation(record_id=NEW), False, False, False),
        (Expectation(seq_nr=5, record_id=OLD), False, False, True),
        (Expectation(seq_nr=5, record_id=NEW), False, False, False),
    ],
)
def test_expectation_is_evaluated_against_state(expect, of_none, of_reset, of_journal):
    assert [expect.holds(state) for state in (None, RESET, JOURNAL)] == [of_none, of_reset, of_journal]


def test_integer_expectation_means_last_event():
    assert expectation_of(5) == seq(5)
    assert expectation_of(NO_STREAM) is NO_STREAM


@pytest.mark.parametrize("number", [-1, 2**63])
def test_out_of_range_expectation_is_rejected(number):
    with pytest.raises(JournalInputError, match="9223372036854775807"):
        expectation_of(number)


def test_expectation_zero_is_rejected():
    with pytest.raises(JournalInputError) as told:
        expectation_of(0)

    assert "NO_STREAM" in told.value.hint


def test_conflict_names_expected_and_actual_state():
    key = JournalKey("orders", "7")
    told = Conflict(key, expected=seq(4), actual=5, events=["e5"])

    assert "orders/7" in str(told)
    assert [word for word in str(told).replace(",", "").split() if word.isdigit()] == ["4", "5"]
    assert (told.code, told.expected, told.actual, told.events, told.retryable) == (
        "version-conflict",
        seq(4),
        5,
        ("e5",),
        False,
    )
    assert "None" not in str(Conflict(key, expected=EXISTS, actual=None))
    assert len({str(expect) for expect in (ANY, NO_STREAM, EXISTS)}) == 3
    assert str(OLD) in str(Expectation(record_id=OLD))


# --- numbers ----------------------------------------------------------------------------------------------------------


def test_seq_nr_range_is_one_to_int64_max():
    assert [check_seq_nr(1), check_seq_nr(2**63 - 1)] == [1, SEQ_NR_MAX]
    for number in (0, -5, 2**63):
        with pytest.raises(JournalInputError, match=f"not {number}"):
            check_seq_nr(number)


def test_inverted_range_is_rejected():
    assert check_range(2, 2) == SeqRange(2, 2)
    assert [number in check_range(2, 4) for number in (1, 2, 4, 5)] == [False, True, True, False]
    with pytest.raises(JournalInputError, match="3 to 2"):
        check_range(3, 2)
    with pytest.raises(JournalInputError):
        check_range(0, 2)


def test_record_id_depends_on_position_of_first_action():
    here = record_id_of(TopicPartition("orders", 0), 12)

    assert here == record_id_of(TopicPartition("orders", 0), 12)
    assert str(here) == "01e20c9a-2bc6-5a0a-a30b-5c4b2acc43b1"  # stores hold this value, so it must not change
    others = [("orders", 1, 12), ("orders", 0, 13), ("other", 0, 12), ("12:orders", 0, 1)]
    assert here not in {record_id_of(TopicPartition(topic, partition), offset) for topic, partition, offset in others}
