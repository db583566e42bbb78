"""The stream offset that Spark stores in its checkpoint."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from exactlog.core.model.ids import TopicPartition
from exactlog.pipeline.read.stream_offsets import (
    OffsetRange,
    OtherLogError,
    Position,
    StreamOffset,
    StreamOffsetError,
    check_same_log,
    parse_offset,
)

PLACE = TopicPartition("orders", 0)
OTHER = TopicPartition("orders", 1)
NUMBERS = st.integers(0, 2**63 - 1)
PLACES = st.builds(TopicPartition, st.sampled_from(["a", "b.c", "orders", "x_1"]), st.integers(0, 12))


@st.composite
def offsets(draw):
    places = draw(st.lists(PLACES, unique=True, max_size=8))
    topics = sorted({place.topic for place in places})
    return StreamOffset(
        positions={
            place: Position(draw(NUMBERS), draw(st.none() | NUMBERS), draw(st.none() | NUMBERS)) for place in places
        },
        begun={place: draw(NUMBERS) for place in places if draw(st.booleans())},
        topic_ids={topic: draw(st.uuids().map(str)) for topic in topics if draw(st.booleans())},
        cluster_id=draw(st.none() | st.text(min_size=1)),
        is_initial=draw(st.booleans()),
    )


def at(*positions: int, **options) -> StreamOffset:
    """Return a stream offset with these positions for partitions 0, 1 and so on."""
    return StreamOffset(
        positions={TopicPartition("orders", number): Position(offset) for number, offset in enumerate(positions)},
        **options,
    )


@given(offsets())
def test_offset_round_trips_through_json(offset):
    assert parse_offset(json.loads(json.dumps(offset.document()))) == offset


@given(offsets())
def test_equal_offsets_have_identical_json(offset):
    shuffled = StreamOffset(
        positions=dict(reversed(offset.positions.items())),
        begun=dict(reversed(offset.begun.items())),
        topic_ids=dict(reversed(offset.topic_ids.items())),
        cluster_id=offset.cluster_id,
        is_initial=offset.is_initial,
    )
    text = json.dumps(offset.document())
    assert json.dumps(shuffled.document()) == text
    assert json.dumps(parse_offset(json.loads(text)).document()) == text


def test_offset_json_has_the_documented_form():
    offset = StreamOffset(
        positions={PLACE: Position(345, 12, 300, 3, 400, 900), OTHER: Position(7, 2)},
        begun={OTHER: 3},
        topic_ids={"orders": "86bb4d19-a0bd-4f81-8927-246f0bab526a"},
    )
    assert json.dumps(offset.document()) == (
        '{"v": 2, "topics": {"orders": "86bb4d19-a0bd-4f81-8927-246f0bab526a"}, "partitions": {"orders": '
        '{"0": {"version": 12, "offset": 345, "rows": 300, "epoch": 3, "compacted": 400, "stable": 900}, '
        '"1": {"version": 2, "offset": 7, "from": 3}}}}'
    )


@pytest.mark.parametrize(
    "document",
    [
        None,
        [],
        "offset",
        {},
        {"v": 1},
        {"v": 0, "partitions": {}},
        {"v": True, "partitions": {}},
        {"v": "1", "partitions": {}},
        {"v": 1, "partitions": {"orders": {"0": 5}}},
        {"v": 1, "partitions": {"orders": {"0": {}}}},
        {"v": 1, "partitions": {"orders": {"00": {"offset": 5}}}},
        {"v": 1, "partitions": {"orders": {"-1": {"offset": 5}}}},
        {"v": 1, "partitions": {"orders": {"0": {"offset": -5}}}},
        {"v": 1, "partitions": {"orders": {"0": {"offset": "5"}}}},
        {"v": 1, "partitions": {"orders": {"0": {"offset": 5, "from": -1}}}},
        {"v": 1, "partitions": {"orders": {"0": {"offset": 5, "seen": 1}}}},
        {"v": 1, "partitions": {}, "topics": {"orders": "x"}},
        {"v": 1, "partitions": {}, "more": 1},
        {"orders": {"0": 5}},  # an offset of Spark's Kafka source
    ],
)
def test_malformed_offset_is_rejected_with_a_hint(document):
    with pytest.raises(StreamOffsetError, match="exactlog stream") as rejected:
        parse_offset(document)
    assert "checkpoint" in rejected.value.hint


def test_newer_offset_format_is_rejected():
    with pytest.raises(StreamOffsetError, match=r"format 3.* 2"):
        parse_offset({"v": 3, "places": []})


def test_batch_covers_the_range_between_two_offsets():
    assert at(9, 4).ranges_from(at(5, 4)) == {PLACE: OffsetRange(5, 9, None, None)}
    assert at(9).ranges_from(at(9)) == {}


def test_new_partition_starts_at_its_recorded_offset():
    end = at(9, 4, begun={OTHER: 1})
    assert end.ranges_from(at(9)) == {OTHER: OffsetRange(1, 4, None, None)}


def test_row_count_carries_over_from_the_start_offset():
    start = StreamOffset(positions={PLACE: Position(5, 2, 4)})
    end = StreamOffset(positions={PLACE: Position(9, 3, 7), OTHER: Position(2, 1, 2)}, begun={OTHER: 0})
    assert end.ranges_from(start) == {PLACE: OffsetRange(5, 9, 2, 4), OTHER: OffsetRange(0, 2, None, 0)}


def test_first_batch_keeps_its_start_when_the_initial_offset_changes():
    end = at(9, begun={PLACE: 5})
    for asked_again in (5, 7, 12):
        assert end.ranges_from(at(asked_again, is_initial=True)) == {PLACE: OffsetRange(5, 9, None, None)}


def test_empty_first_batch_stays_empty_when_the_initial_offset_changes():
    assert at(9, is_initial=True).ranges_from(at(12, is_initial=True)) == {}


@pytest.mark.parametrize(
    ("start", "end"),
    [
        (at(9), at(5)),  # moves backwards
        (at(9, 1), at(9)),  # a partition is missing
        (at(9), at(9, 4)),  # a new partition has no start
        (at(9, is_initial=True), at(12)),  # the first batch has no start
        (at(0), at(5, 4, begun={OTHER: 6})),
    ],
)
def test_inconsistent_start_and_end_are_rejected(start, end):
    with pytest.raises(StreamOffsetError) as rejected:
        end.ranges_from(start)
    assert "orders" in str(rejected.value)


def test_offset_of_the_same_log_is_accepted():
    offset = at(5, topic_ids={"orders": "one"}, cluster_id="alpha")
    check_same_log(offset, cluster_id="alpha", topic_ids={"orders": "one", "others": "two"}, is_path=False)
    check_same_log(offset, cluster_id=None, topic_ids={}, is_path=False)


def test_offset_of_another_cluster_is_rejected():
    with pytest.raises(OtherLogError, match=r"cluster alpha.*cluster beta") as rejected:
        check_same_log(at(5, cluster_id="alpha"), cluster_id="beta", topic_ids={}, is_path=False)
    assert "new checkpoint" in rejected.value.hint


def test_offset_of_a_recreated_topic_is_rejected():
    offset = StreamOffset(positions={OTHER: Position(345, 12)}, topic_ids={"orders": "one"})
    with pytest.raises(OtherLogError, match=r"topic orders .* partition 1 .* offset 345 .*version 12"):
        check_same_log(offset, cluster_id=None, topic_ids={"orders": "two"}, is_path=True)


@pytest.mark.parametrize("is_path", [True, False])
def test_offset_of_the_other_source_kind_is_rejected(is_path):
    offset = StreamOffset(positions={PLACE: Position(5, None if is_path else 3)})
    with pytest.raises(OtherLogError, match="directory"):
        check_same_log(offset, cluster_id=None, topic_ids={}, is_path=is_path)
