"""Clients may read the coordinators' internal topics, but only the broker writes them."""

import pytest

from exactlog.core.codec.message_codec import decode
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.ids import ZERO_UUID
from exactlog.core.model.topic_name import CONSUMER_OFFSETS
from exactlog.core.protocol.headers import decode_response_header
from exactlog.core.protocol.messages.find_coordinator import FindCoordinatorRequest
from exactlog.core.protocol.messages.metadata import MetadataRequest, MetadataRequestTopic
from exactlog.core.protocol.messages.produce import ProduceResponse
from tests.support.raw_client import (
    BY_NAME,
    Topic,
    base_offsets,
    batch_of,
    encode_request,
    frame,
    produce_request,
)

KEYLESS = batch_of(b"v")
EARLIEST = -2


@pytest.fixture
def offsets_topic(raw):
    """The consumer offsets topic, which the first FindCoordinator request for a group creates."""
    assert raw.ask(FindCoordinatorRequest(key="some-group", key_type=0), 1).error_code == 0
    (found,) = raw.ask(MetadataRequest(topics=(MetadataRequestTopic(name=CONSUMER_OFFSETS),)), 12).topics
    assert found.topic_id != ZERO_UUID
    return Topic(CONSUMER_OFFSETS, found.topic_id)


def test_produce_to_an_internal_topic_is_rejected(raw, offsets_topic):
    produced = raw.produce(offsets_topic, KEYLESS)

    assert (produced.error_code, produced.base_offset) == (ErrorCode.INVALID_TOPIC_EXCEPTION, -1)


def test_admin_client_id_passes_the_internal_topic_check_as_in_kafka(raw, offsets_topic):
    request = produce_request(offsets_topic, KEYLESS)

    raw.send_bytes(frame(encode_request(request, BY_NAME, client_id="__admin_client")))

    received = raw.receive_frame()
    _, body = decode_response_header(received, header_version=1)
    response = decode(ProduceResponse, BY_NAME, received, body)
    error = response.responses[0].partition_responses[0].error_code
    assert error == ErrorCode.INVALID_RECORD  # a compacted topic needs keys


def test_invalid_acks_is_reported_before_the_internal_topic_error(raw, offsets_topic):
    assert raw.produce(offsets_topic, KEYLESS, acks=7).error_code == ErrorCode.INVALID_REQUIRED_ACKS


def test_delete_records_on_an_internal_topic_is_rejected(raw, offsets_topic):
    deleted = raw.delete_records(offsets_topic, 0)

    assert (deleted.error_code, deleted.low_watermark) == (ErrorCode.INVALID_TOPIC_EXCEPTION, -1)
    assert raw.delete_records(offsets_topic, 0, partition=10_000).error_code == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION


def test_internal_topic_can_be_fetched(raw, offsets_topic):
    start = raw.list_offset(offsets_topic, EARLIEST).offset  # a log rewrite may have moved the start

    data = raw.fetch(offsets_topic, start)

    assert data.error_code == ErrorCode.NONE
    assert base_offsets(data.records) == sorted(base_offsets(data.records))


def test_metadata_marks_the_topic_as_internal(raw, offsets_topic, topic):
    asked = tuple(MetadataRequestTopic(name=name) for name in (offsets_topic.name, topic.name))

    told = {found.name: found.is_internal for found in raw.ask(MetadataRequest(topics=asked), 12).topics}

    assert told == {offsets_topic.name: True, topic.name: False}
