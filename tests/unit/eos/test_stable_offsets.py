"""Which failures of an offset fetch a processor waits out."""

from unittest.mock import Mock

import pytest
from confluent_kafka import KafkaError, KafkaException

from exactlog.eos.processing.positions.stable_offsets import stable_offsets


def fetch_that_fails(code):
    consumer = Mock(committed=Mock(side_effect=KafkaException(KafkaError(code))))
    return stable_offsets(consumer, [("orders", 0)])


@pytest.mark.parametrize("name", ["_TIMED_OUT", "_TIMED_OUT_QUEUE", "_TRANSPORT", "UNSTABLE_OFFSET_COMMIT"])
def test_transient_failure_returns_no_offsets(name):
    assert fetch_that_fails(getattr(KafkaError, name)) is None


def test_denied_fetch_is_raised():
    with pytest.raises(KafkaException, match="GROUP_AUTHORIZATION_FAILED"):
        fetch_that_fails(KafkaError.GROUP_AUTHORIZATION_FAILED)
