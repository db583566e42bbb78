"""The decision to write, skip or reject a batch, and the record that it is based on."""

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from exactlog.client.groups import CommittedOffset
from exactlog.core.model.ids import TopicPartition
from exactlog.pipeline.write.batch_input import fingerprint, input_in_checkpoint
from exactlog.pipeline.write.batch_record import (
    INPUTS_MAX,
    BatchId,
    InputChangedError,
    Recorded,
    TwoQueriesError,
    check_input,
    describe_skip,
    is_recorded,
    next_record,
    parse_records,
)
from exactlog.pipeline.write.write_options import WriteOptions

OPTIONS = WriteOptions(bootstrap="a:1", topic="t", txn_app_id="copy")
TRUSTING = replace(OPTIONS, trusts_replay=True)
RELEASED_QUERY = "cab41cba-47ff-4b8a-9632-175e40bbf7fd"
RELEASED_OFFSET = CommittedOffset(2, -1, '{"query":"cab41cba-47ff-4b8a-9632-175e40bbf7fd"}')
"""The offset that release 8c57efa committed for the second micro-batch of a query."""

versions = st.integers(0, 50)
queries = st.sampled_from([None, "first", "second"])


def parsed(offset, metadata):
    return parse_records({TopicPartition("t", 0): CommittedOffset(offset, -1, metadata)})


@given(versions, queries, versions, queries)
def test_record_without_runs_covers_every_lower_number(version, query, recorded, by):
    batch = BatchId(version, query)
    if version > recorded:
        assert not is_recorded(OPTIONS, batch, Recorded(recorded, by))
    elif query is not None and by is not None and query != by:
        with pytest.raises(TwoQueriesError, match="copy"):
            is_recorded(OPTIONS, batch, Recorded(recorded, by))
    else:
        assert is_recorded(OPTIONS, batch, Recorded(recorded, by))


@given(versions, queries)
def test_batch_without_a_record_or_a_number_is_written(version, query):
    assert not is_recorded(OPTIONS, BatchId(version, query), None)
    assert not is_recorded(OPTIONS, BatchId(None, query), Recorded(version, query))


@pytest.mark.parametrize("metadata", ["", "by hand", "[]", '{"query": 5}', '{"other": 1}'])
def test_offset_set_by_an_operator_counts_by_its_number(metadata):
    assert parsed(8, metadata) == {"t": Recorded(7, None)}
    assert parsed(0, metadata) == {}


def test_record_of_the_first_release_skips_only_a_trusted_replay():
    records = parse_records({TopicPartition("t", 0): RELEASED_OFFSET})
    older, replayed, new = (BatchId(version, RELEASED_QUERY, True, "abc") for version in range(3))

    assert is_recorded(OPTIONS, replayed, records["t"])
    check_input(TRUSTING, replayed, records, {"t"})
    assert not is_recorded(OPTIONS, new, records["t"])
    for options, batch in ((OPTIONS, replayed), (OPTIONS, older), (TRUSTING, older)):
        with pytest.raises(InputChangedError):
            check_input(options, batch, records, {"t"})


@pytest.mark.parametrize("query", [None, "q"])
@pytest.mark.parametrize(("written", "replayed"), [({}, None), ({}, "a"), ({0: "a"}, None), ({0: "a"}, "b")])
def test_micro_batch_is_not_skipped_unless_its_input_is_known_to_match(query, written, replayed):
    with pytest.raises(InputChangedError):
        check_input(OPTIONS, BatchId(0, query, True, replayed), {"t": Recorded(0, query, written)}, {"t"})
    check_input(OPTIONS, BatchId(0, query, True, "a"), {"t": Recorded(0, query, {0: "a"})}, {"t"})


def test_number_below_the_progress_is_rejected_and_a_known_one_without_a_count_is_skipped():
    records = {"t": Recorded(3, None)}

    check_input(OPTIONS, BatchId(3, None, row_counts={"t": 9}), records, {"t"})
    with pytest.raises(InputChangedError):
        check_input(OPTIONS, BatchId(1, None, row_counts={"t": 9}), records, {"t"})


def test_backfill_of_an_old_number_keeps_its_count():
    recorded = None
    for version in (*range(100, 100 + INPUTS_MAX), 5):
        recorded = parsed(*next_record(BatchId(version, None, row_counts={"t": 3}), recorded, topic="t"))["t"]

    with pytest.raises(InputChangedError):
        check_input(OPTIONS, BatchId(5, None, row_counts={"t": 4}), {"t": recorded}, {"t"})


def test_stream_with_its_own_numbers_is_not_compared_by_its_count():
    assert parsed(*next_record(BatchId(5, "q", row_counts={"t": 3}), None, topic="t"))["t"].inputs == {}


def test_record_keeps_the_newest_inputs_within_the_metadata_limit():
    recorded, first = None, 2**62
    for version in range(first, first + INPUTS_MAX + 1):
        offset, metadata = next_record(BatchId(version, RELEASED_QUERY, True, fingerprint(str(version))), recorded)
        recorded = parsed(offset, metadata)["t"]

    assert list(recorded.inputs) == list(range(first + 1, first + INPUTS_MAX + 1))
    assert len(metadata) <= 4096


def test_other_input_is_rejected_even_if_its_rows_go_to_another_topic():
    with pytest.raises(InputChangedError):
        check_input(OPTIONS, BatchId(4, "q", True, "new"), {"other": Recorded(4, "q", {4: "old"})}, set())


@pytest.mark.parametrize("listing", ["sources/0/1", "sources/0/1.compact"])
def test_input_of_a_file_source_depends_on_its_files(listing):
    def described(files):
        return input_in_checkpoint({"offsets/1": 'v1\n{}\n{"logOffset":1}', listing: files}.get, 1)

    assert described("a") == described("a") != described("a b")


def after(recorded, version, **more):
    offset, metadata = next_record(BatchId(version, None), recorded, **more)
    assert len(metadata) <= 4096
    return parsed(offset, metadata)["t"]


@given(st.lists(st.tuples(st.integers(0, 12), st.booleans()), min_size=1, max_size=25))
def test_record_covers_exactly_the_batches_that_had_rows_in_any_order(batches):
    recorded, written = None, set()
    for version, has_rows in batches:
        recorded = after(recorded, version, has_rows=has_rows)
        written |= {version} if has_rows else set()
        assert {each for each in range(14) if is_recorded(OPTIONS, BatchId(each, None), recorded)} == written
        assert 0 not in recorded.runs[1:]


def test_record_without_runs_learns_only_the_later_numbers():
    recorded = after(Recorded(5, None), 8)

    assert [recorded.has_written(each) for each in range(4, 10)] == [None, True, False, False, True, False]


def test_full_record_forgets_the_oldest_numbers_and_never_writes_them_again():
    recorded = None
    hours = range(1_700_000_000, 1_700_000_000 + 700 * 3600, 3600)
    for hour in hours:
        recorded = after(recorded, hour)

    assert [recorded.has_written(each) for each in (hours[0], hours[-500], hours[-500] + 1)] == [None, True, False]
    assert is_recorded(OPTIONS, BatchId(hours[0], None), recorded)


def test_earlier_micro_batch_is_never_written_into_a_gap():
    assert is_recorded(OPTIONS, BatchId(3, "q", is_micro_batch=True), after(None, 5))


THREAD_PROGRESS = parsed(3, '{"query":null,"v":4,"runs":[3]}')
"""What 1.0.0rc1 stored for three micro-batches that a thread pool wrote."""
THREAD_REPLAY = BatchId(2, "first", is_micro_batch=True, input="a", is_in_other_thread=True, follows_commit=True)


def test_thread_skips_the_newest_batch_of_an_earlier_release_and_says_that_it_cannot_compare():
    check_input(OPTIONS, THREAD_REPLAY, THREAD_PROGRESS, {"t"})

    assert "cannot be compared" in describe_skip(OPTIONS, THREAD_REPLAY, THREAD_PROGRESS, {"t"})


@pytest.mark.parametrize(
    ("batch", "progress", "way_on"),
    [
        (replace(THREAD_REPLAY, version=1), THREAD_PROGRESS, "Restore the newest checkpoint"),
        (replace(THREAD_REPLAY, follows_commit=False), THREAD_PROGRESS, "trust_replay"),
        (THREAD_REPLAY, {"t": Recorded(2, "first")}, "trust_replay"),
        (THREAD_REPLAY, {"t": Recorded(2, None, {1: "b"})}, "trust_replay"),
    ],
    ids=["older number", "no commit before", "names a query", "has inputs"],
)
def test_thread_rejects_any_other_replay_without_a_stored_input(batch, progress, way_on):
    with pytest.raises(InputChangedError) as caught:
        check_input(OPTIONS, batch, progress, {"t"})

    assert way_on in caught.value.hint


def test_thread_that_may_belong_to_a_query_skips_only_what_it_can_compare():
    batch = BatchId(0, None, input="rabc", is_in_other_thread=True)

    check_input(OPTIONS, batch, {"t": Recorded(2, None, {0: "rabc"}, runs=(3,))}, {"t"})
    with pytest.raises(InputChangedError):
        check_input(OPTIONS, batch, THREAD_PROGRESS, {"t"})


@pytest.mark.parametrize("earlier", ["#3", "abc"], ids=["count", "txnInput"])
def test_hint_for_a_batch_job_with_other_rows_names_an_argument_of_both_calls(earlier):
    batch = BatchId(0, None, input="def", row_counts={"t": 4})

    with pytest.raises(InputChangedError) as caught:
        check_input(OPTIONS, batch, {"t": Recorded(0, None, {0: earlier}, runs=(1,))}, {"t"})

    assert "only the missing rows, under a new txnVersion (txn_version)" in caught.value.hint
    assert "txnInput" not in caught.value.hint
