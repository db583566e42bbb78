"""The headers of a processor's dead letters, and of the records that a redrive sends back."""

import pytest

from exactlog.core.group.share.dead_letter_format import (
    is_redriven_for_another_group,
    processor_letter_headers,
    redrive_header,
)


def test_processor_letter_replaces_the_headers_of_an_earlier_failure():
    earlier = [("trace", None), ("__dlq.errors.offset", b"1"), redrive_header(group_id="billing", topic="orders")]

    headers = processor_letter_headers(
        earlier, group_id="billing", topic="orders", partition=2, offset=7, message="ValueError: \udc80"
    )

    assert headers == [
        ("trace", None),
        ("__dlq.errors.topic", b"orders"),
        ("__dlq.errors.partition", b"2"),
        ("__dlq.errors.offset", b"7"),
        ("__dlq.errors.group", b"billing"),
        ("__dlq.errors.message", b"ValueError: ?"),
    ]


@pytest.mark.parametrize(
    ("value", "is_skipped"),
    [
        (b"orders:eu:billing", False),
        (b"orders:eu", True),
        (b"orders:\xff", True),
        (b"refunds:shipping", False),
        (b"orders", False),
        (None, False),
    ],
)
def test_redriven_record_is_skipped_by_other_groups_in_its_topic_only(value, is_skipped):
    headers = [("trace", b"orders:other"), ("exactlog.redrive", value)]

    assert is_redriven_for_another_group(headers, group_id="eu:billing", topic="orders") is is_skipped
