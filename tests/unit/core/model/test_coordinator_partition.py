"""Groups map to the same coordinator partitions as in Kafka."""

import pytest

from exactlog.core.model.coordinator_partition import coordinator_partition, java_string_hash


@pytest.mark.parametrize(
    ("text", "value"),
    [
        ("", 0),
        ("a", 97),
        ("hello", 99_162_322),
        ("polygenelubricants", -(2**31)),
        ("my.group_42", -1_634_666_944),
        ("zażółć", -701_064_989),
        ("\N{GRINNING FACE}", 1_772_899),
    ],
)
def test_hash_matches_java_string_hash_code(text, value):
    assert java_string_hash(text) == value


def test_minimum_hash_maps_to_partition_zero():
    assert coordinator_partition("polygenelubricants", 50) == 0


@pytest.mark.parametrize(
    ("group_id", "partition"),
    [("console-consumer-1", 24), ("flights-readers", 42), ("my.group_42", 44), ("zażółć", 39)],
)
def test_group_maps_to_the_same_partition_as_in_kafka(group_id, partition):
    assert coordinator_partition(group_id, 50) == partition
