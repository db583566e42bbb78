"""Pipelined requests have the results that they would have if each waited for the previous response."""

import pytest

from exactlog.core.model.error_code import ErrorCode
from exactlog.core.protocol.messages.delete_records import (
    DeleteRecordsPartition,
    DeleteRecordsRequest,
    DeleteRecordsTopic,
)
from exactlog.core.protocol.messages.delete_topics import DeleteTopicsRequest
from exactlog.core.protocol.messages.init_producer_id import InitProducerIdRequest
from exactlog.core.protocol.messages.list_offsets import ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic
from exactlog.core.protocol.messages.metadata import MetadataRequest
from tests.support.isolated_reader import read_on, values
from tests.support.raw_client import BY_NAME, base_offsets, batch_of, fetch_request, produce_request
from tests.support.raw_transactions import WITHOUT_IMPLICIT_ADD, TransactionalProducer, produced
from tests.support.transaction_steps import settle

pytestmark = pytest.mark.both_engines


@pytest.fixture
def write(raw, topic):
    """A Produce request for offset 1 of an open partition."""
    raw.produce(topic, batch_of(b"first"))
    return produce_request(topic, batch_of(b"v")), BY_NAME


def between_writes(raw, write, request, version):
    raw.send_all(write, (request, version), write)
    assert produced(raw.receive()) == [ErrorCode.NONE]
    response = raw.receive()
    raw.receive()
    return response


def test_list_offsets_includes_only_the_earlier_write(raw, topic, write):
    latest = ListOffsetsTopic(name=topic.name, partitions=(ListOffsetsPartition(timestamp=-1),))

    response = between_writes(raw, write, ListOffsetsRequest(replica_id=-1, topics=(latest,)), 7)

    assert response.topics[0].partitions[0].offset == 2


@pytest.mark.parametrize(("offset", "expected"), [(0, [0, 1]), (2, [])])
def test_fetch_returns_only_the_earlier_write(raw, topic, write, offset, expected):
    response = between_writes(raw, write, fetch_request(topic, offset, max_wait_ms=50), BY_NAME)

    (data,) = response.responses[0].partitions
    assert (data.error_code, base_offsets(data.records)) == (ErrorCode.NONE, expected)


def test_delete_records_deletes_only_the_earlier_write(raw, topic, write):
    everything = DeleteRecordsTopic(name=topic.name, partitions=(DeleteRecordsPartition(offset=-1),))

    response = between_writes(raw, write, DeleteRecordsRequest(topics=(everything,)), 2)

    assert response.topics[0].partitions[0].low_watermark == 2


def test_delete_topics_does_not_fail_the_earlier_write(raw, topic, write):
    response = between_writes(raw, write, DeleteTopicsRequest(topic_names=(topic.name,)), 5)

    assert response.responses[0].error_code == ErrorCode.NONE


def test_init_producer_id_does_not_abort_the_earlier_commit(raw, topic):
    producer = TransactionalProducer(raw, topic.name)
    assert producer.init() is ErrorCode.NONE
    assert producer.add((topic, 0)) == [ErrorCode.NONE]

    raw.send_all(
        (producer.request((topic, 0, b"v")), WITHOUT_IMPLICIT_ADD),
        (producer.end_request(), 4),
        (InitProducerIdRequest(transactional_id=topic.name, transaction_timeout_ms=60_000), 4),
    )

    assert produced(raw.receive()) == [ErrorCode.NONE]
    assert raw.receive().error_code == ErrorCode.NONE
    raw.receive()
    settle(raw, topic.name)
    assert values(read_on(raw, topic)) == [b"v"]


def test_writes_with_lookups_between_them_share_group_commits(broker, raw, write):
    before = broker.metrics()["exactlog_rounds_total"]

    raw.send_all(*[write, (MetadataRequest(topics=()), 9)] * 20)
    responses = [raw.receive() for _ in range(40)]

    assert [produced(response) for response in responses[::2]] == [[ErrorCode.NONE]] * 20
    assert broker.metrics()["exactlog_rounds_total"] - before < 10
