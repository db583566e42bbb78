"""A request that is rejected because of a broker limit or a disk error has its reason logged, once."""

import errno
import logging
import os

import pytest

from exactlog.broker import rejection_log
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.limits import REQUEST_WITHOUT_RECORDS_BYTES_MAX
from exactlog.core.protocol.messages.add_partitions_to_txn import AddPartitionsToTxnRequest, AddPartitionsToTxnTopic
from exactlog.core.protocol.messages.create_topics import CreatableTopic, CreateTopicsRequest
from exactlog.core.protocol.messages.delete_topics import DeleteTopicsRequest
from exactlog.core.protocol.messages.init_producer_id import InitProducerIdRequest
from exactlog.core.protocol.messages.join_group import JoinGroupRequest, JoinGroupRequestProtocol
from exactlog.core.protocol.messages.list_transactions import ListTransactionsRequest
from exactlog.core.protocol.messages.offset_commit import (
    OffsetCommitRequest,
    OffsetCommitRequestPartition,
    OffsetCommitRequestTopic,
)
from exactlog.storage.catalog.catalog import Catalog
from exactlog.storage.rate_limited_log import RateLimitedLog
from tests.support.faulty_broker import FaultyBroker
from tests.support.raw_client import ConnectionClosed
from tests.support.raw_transactions import TransactionalProducer


def join(*, session_timeout_ms=60_000, metadata=b""):
    protocols = (JoinGroupRequestProtocol(name="range", metadata=metadata),)
    return JoinGroupRequest(
        group_id="g",
        session_timeout_ms=session_timeout_ms,
        rebalance_timeout_ms=60_000,
        protocol_type="p",
        protocols=protocols,
    )


def commit(metadata):
    partitions = (OffsetCommitRequestPartition(committed_metadata=metadata),)
    return OffsetCommitRequest(group_id="g", topics=(OffsetCommitRequestTopic(name="t", partitions=partitions),))


@pytest.fixture
def logged(monkeypatch, caplog):
    """Return a function that lists the logged rejections. The limiter's clock is stopped."""
    logger = logging.getLogger(rejection_log.__name__)
    monkeypatch.setattr(rejection_log, "_rejections", RateLimitedLog(logger, logging.WARNING, now_s=lambda: 0.0))
    return lambda: [record.getMessage() for record in caplog.records if record.name == logger.name]


@pytest.fixture
def faulty():
    with FaultyBroker({"group.max.size": 1, "transaction.partitions.max": 1}) as faulty:
        yield faulty


@pytest.mark.parametrize(
    ("request_", "version", "named"),
    [
        (join(session_timeout_ms=5), 3, ["INVALID_SESSION_TIMEOUT", " 5 ms", "group.min.session.timeout.ms (6000)"]),
        (commit("x" * 4_097), 8, ["OFFSET_METADATA_TOO_LARGE", "'g'", "offset.metadata.max.bytes (4096)"]),
        (InitProducerIdRequest(transactional_id="x" * 1_001, transaction_timeout_ms=1_000), 4, ["1001", "1000"]),
        (
            InitProducerIdRequest(transactional_id="mine", transaction_timeout_ms=900_001),
            4,
            ["'mine'", "900001", "transaction.max.timeout.ms (900000)"],
        ),
        (CreateTopicsRequest(topics=(CreatableTopic(name="big", num_partitions=10_001),)), 7, ["10001", "10000"]),
        (ListTransactionsRequest(transactional_id_pattern="x" * 1_001), 2, ["INVALID_REGULAR_EXPRESSION", "1001"]),
    ],
    ids=["session timeout", "offset metadata", "id length", "transaction timeout", "partitions", "pattern"],
)
def test_request_over_a_limit_is_logged_once_with_the_limit(request_, version, named, faulty, logged):
    raw = faulty.connect()
    raw.create_topic("t")

    for _ in range(3):
        raw.ask(request_, version)

    (line,) = logged()
    assert [value for value in named if value not in line] == []


def test_join_of_a_full_group_logs_the_group_and_its_limit(faulty, logged):
    raw = faulty.connect()

    errors = [raw.ask(join(), 3).error_code for _ in range(2)]

    assert errors == [ErrorCode.NONE, ErrorCode.GROUP_MAX_SIZE_REACHED]
    (line,) = logged()
    assert "'g'" in line
    assert "group.max.size (1)" in line


def test_transaction_with_too_many_partitions_logs_the_configuration_key(faulty, logged):
    raw = faulty.connect()
    producer = raw.ask(InitProducerIdRequest(transactional_id="mine", transaction_timeout_ms=10_000), 4)
    topics = tuple(AddPartitionsToTxnTopic(name=raw.create_topic(name).name, partitions=(0,)) for name in "ab")
    request = AddPartitionsToTxnRequest(
        v3_and_below_transactional_id="mine",
        v3_and_below_producer_id=producer.producer_id,
        v3_and_below_producer_epoch=producer.producer_epoch,
        v3_and_below_topics=topics,
    )

    raw.ask(request, 3)

    (line,) = logged()
    assert "'mine'" in line
    assert "transaction.partitions.max" in line


def test_oversized_request_closes_the_connection_and_logs_the_limit(faulty, logged):
    with pytest.raises(ConnectionClosed):
        faulty.connect().ask(join(metadata=bytes(REQUEST_WITHOUT_RECORDS_BYTES_MAX)), 3)

    (line,) = logged()
    assert "JoinGroup" in line
    assert str(REQUEST_WITHOUT_RECORDS_BYTES_MAX) in line


def test_disk_error_is_named_in_the_response_and_in_the_log(faulty, logged, monkeypatch):
    raw = faulty.connect()
    raw.create_topic("orders")

    def full_disk(*_):
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    monkeypatch.setattr(Catalog, "set_topic_states", full_disk)
    (result,) = raw.ask(DeleteTopicsRequest(topic_names=("orders",)), 5).responses

    assert result.error_code == ErrorCode.KAFKA_STORAGE_ERROR
    assert os.strerror(errno.ENOSPC) in result.error_message
    (line,) = logged()
    assert result.error_message in line


def test_write_with_an_id_that_expired_at_the_limit_logs_the_limit(logged):
    with FaultyBroker({"transactional.ids.max": 1}) as faulty:
        raw = faulty.connect()
        topic = raw.create_topic()
        rare = TransactionalProducer(raw, "rare")
        assert rare.init() is ErrorCode.NONE
        assert TransactionalProducer(raw, "sink").init() is ErrorCode.NONE

        assert rare.add((topic, 0)) == [ErrorCode.INVALID_PRODUCER_ID_MAPPING]

    (line,) = logged()
    assert "'rare'" in line
    assert "transactional.ids.max (1)" in line
