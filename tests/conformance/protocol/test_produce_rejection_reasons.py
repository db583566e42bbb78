"""A produce that is rejected because of a broker limit or the disk has the reason in its response and in the log."""

import errno
import logging
import os

import pytest

from exactlog.broker.handling import pending_produce
from exactlog.core.model.error_code import ErrorCode
from exactlog.storage.rate_limited_log import RateLimitedLog
from tests.support.faulty_broker import FaultyBroker
from tests.support.raw_client import batch_of
from tests.support.raw_transactions import WITH_IMPLICIT_ADD, TransactionalProducer

NO_SPACE = os.strerror(errno.ENOSPC)


@pytest.fixture
def logged(monkeypatch, caplog):
    """Return a function that lists the logged rejections. The limiter's clock is stopped."""
    logger = logging.getLogger(pending_produce.__name__)
    monkeypatch.setattr(pending_produce, "_rejections", RateLimitedLog(logger, logging.WARNING, now_s=lambda: 0.0))
    return lambda: [record.getMessage() for record in caplog.records if record.name == logger.name]


def produce_in_transaction(raw, producer, *writes):
    return raw.ask(producer.request(*writes), WITH_IMPLICIT_ADD).responses[0].partition_responses[0]


@pytest.mark.parametrize("config", [{"commit.engine": "journal"}, {"commit.engine": "files"}, {"flush.mode": "none"}])
def test_full_disk_is_named_in_every_response_and_logged_once(config, logged):
    with FaultyBroker(config) as faulty:
        raw = faulty.connect()
        topic = raw.create_topic("orders")
        raw.produce(topic, batch_of(b"before"))
        with faulty.files.fail("write_at", path_pattern="*.log", error=errno.ENOSPC, times=None):
            results = [raw.produce(topic, batch_of(b"v")) for _ in range(3)]

    assert {result.error_code for result in results} == {ErrorCode.KAFKA_STORAGE_ERROR}
    assert all(NO_SPACE in result.error_message for result in results)
    (line,) = logged()
    assert NO_SPACE in line
    assert "orders-0" in line


def test_full_disk_under_the_coordinator_is_named_in_the_response_and_the_log(logged):
    with FaultyBroker() as faulty:
        raw = faulty.connect()
        topic = raw.create_topic("orders")
        producer = TransactionalProducer(raw, "mine")
        assert producer.init() is ErrorCode.NONE
        with faulty.files.fail("write_at", path_pattern="*__transaction_state*.log", error=errno.ENOSPC, times=None):
            result = produce_in_transaction(raw, producer, (topic, 0, b"v"))

    assert result.error_code == ErrorCode.NOT_ENOUGH_REPLICAS
    assert NO_SPACE in result.error_message
    assert any(NO_SPACE in line for line in logged())


def test_partition_limit_of_a_transaction_is_named_in_the_response_and_the_log(logged):
    with FaultyBroker({"transaction.partitions.max": "1"}) as faulty:
        raw = faulty.connect()
        topic = raw.create_topic("orders", partitions=2)
        producer = TransactionalProducer(raw, "mine")
        assert producer.init() is ErrorCode.NONE
        result = produce_in_transaction(raw, producer, (topic, 0, b"v"), (topic, 1, b"v"))

    assert result.error_code == ErrorCode.TRANSACTION_ABORTABLE
    assert "transaction.partitions.max" in result.error_message
    (line,) = logged()
    assert "transaction.partitions.max" in line


def test_oversized_batch_is_logged_with_the_limit(logged):
    with FaultyBroker() as faulty:
        raw = faulty.connect()
        result = raw.produce(raw.create_topic("orders", **{"max.message.bytes": "200"}), batch_of(bytes(300)))

    assert result.error_code == ErrorCode.MESSAGE_TOO_LARGE
    (line,) = logged()
    assert "200" in line
