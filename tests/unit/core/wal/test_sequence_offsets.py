"""The mapping from sequences to offsets."""

from hypothesis import given
from hypothesis import strategies as st

from exactlog.core.wal.region_topics import RegionTopics, endangering_settings, region_of_topic
from exactlog.core.wal.sequence_offsets import Run, SequenceOffsets

steps = st.lists(st.tuples(st.integers(1, 3), st.integers(0, 3)), max_size=40)


def mapping_of(found):
    """Build a mapping from sequence and offset increments, and an equivalent dict."""
    mapping, plain, sequence, offset = SequenceOffsets(), {}, 0, 0
    for sequence_step, offset_step in found:
        sequence, offset = sequence + sequence_step, offset + offset_step
        mapping.remember(sequence, offset)
        plain[sequence] = offset
    return mapping, plain


@given(steps, st.integers(0, 130))
def test_mapping_behaves_like_a_dict(found, asked):
    mapping, plain = mapping_of(found)

    assert dict(mapping) == plain
    assert len(mapping) == len(plain)
    assert mapping.offset_from(asked) == next((plain[each] for each in sorted(plain) if each >= asked), None)
    assert mapping.first_sequence_from(asked) == next((each for each in sorted(plain) if plain[each] >= asked), None)


@given(steps, st.integers(0, 130))
def test_forget_below_removes_only_lower_sequences(found, mark):
    mapping, plain = mapping_of(found)

    mapping.forget_below(mark)

    assert dict(mapping) == {sequence: offset for sequence, offset in plain.items() if sequence >= mark}


@given(steps, st.integers(1, 130), st.integers(0, 500))
def test_old_sequence_does_not_change_the_mapping(found, sequence, offset):
    mapping, plain = mapping_of(found)
    if sequence > max(plain, default=0):
        return

    mapping.remember(sequence, offset)

    assert dict(mapping) == plain


@given(steps)
def test_mapping_round_trips_through_runs(found):
    mapping, _ = mapping_of(found)

    assert SequenceOffsets.of_runs(mapping.runs()) == mapping


def test_consecutive_entries_form_one_run():
    mapping, _ = mapping_of([(1, 1)] * 1_000)

    assert mapping.runs() == (Run(1, 1, 1_000),)


def test_topic_names_contain_namespace_and_region():
    topics = RegionTopics("ts", 42)

    assert (topics.data, topics.meta) == ("ts_data_42", "ts_meta_42")
    assert region_of_topic("ts", "ts_data_42") == region_of_topic("ts", "ts_meta_42") == 42
    for other in ("ts_data_042", "ts_data_x", "tsx_data_42", "ts_other_42", "ts_data_99999999999999999999"):
        assert region_of_topic("ts", other) is None


def test_settings_that_can_delete_entries_are_reported():
    assert endangering_settings({"retention.ms": "604800000", "retention.bytes": "-1"}) == {"retention.ms": "604800000"}
    assert endangering_settings({"cleanup.policy": "compact"}) == {"cleanup.policy": "compact"}
