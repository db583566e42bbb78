"""Library detection and error classification."""

import asyncio
import subprocess
import sys

import pytest
from aiokafka import AIOKafkaConsumer, AIOKafkaProducer, errors
from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, SerializingProducer

from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import ConfigError
from exactlog.eos import (
    AbortableError,
    FatalError,
    FencedError,
    RebalancedError,
    RetriableError,
    transaction,
    transaction_sync,
)
from exactlog.eos.aiokafka_client import AiokafkaClient
from exactlog.eos.confluent_client import ConfluentClient, called

NOWHERE = {"bootstrap.servers": "127.0.0.1:1", "log_level": 0}


@pytest.fixture
def consumer():
    with Consumer({**NOWHERE, "group.id": "g", "enable.auto.commit": False}) as consumer:
        yield consumer


@pytest.fixture
async def aiokafka_producer():
    producer = AIOKafkaProducer(transactional_id="t")
    yield producer
    await producer.stop()


@pytest.fixture
async def make_aiokafka_consumer():
    consumers = []

    def make(**settings):
        consumers.append(AIOKafkaConsumer("orders", **settings))
        return consumers[-1]

    yield make
    for consumer in consumers:
        await consumer.stop()


def test_no_library_is_imported_before_use():
    script = "import sys, exactlog.eos; print({'confluent_kafka', 'cimpl', 'aiokafka'} & set(sys.modules))"

    printed = subprocess.run([sys.executable, "-c", script], check=True, capture_output=True, text=True).stdout

    assert printed.strip() == "set()"


def test_subclasses_are_supported(consumer):
    transaction_sync(SerializingProducer(NOWHERE), consumer)


def test_unsupported_producer_is_rejected_with_the_alternatives():
    with pytest.raises(TypeError, match=r"builtins\.int .* confluent_kafka\.Producer.*AIOKafkaProducer"):
        transaction(1)
    with pytest.raises(TypeError, match=r"transaction_sync\(\): builtins\.int .* confluent_kafka\.Producer"):
        transaction_sync(1)


def test_unsupported_consumer_is_rejected():
    with pytest.raises(TypeError, match=r"builtins\.str"):
        transaction(Producer(NOWHERE), "a consumer")


async def test_mixed_libraries_are_rejected(aiokafka_producer, consumer):
    with pytest.raises(TypeError, match="same library"):
        transaction(aiokafka_producer, consumer)


async def test_aiokafka_has_no_blocking_form(aiokafka_producer):
    with pytest.raises(TypeError, match="async with"):
        transaction_sync(aiokafka_producer)


async def test_auto_commit_consumer_is_rejected(aiokafka_producer, make_aiokafka_consumer):
    with pytest.raises(ConfigError, match="auto-commit"):
        transaction(aiokafka_producer, make_aiokafka_consumer(group_id="g"))


async def test_consumer_without_a_group_is_rejected(aiokafka_producer, make_aiokafka_consumer):
    with pytest.raises(ConfigError, match="group"):
        transaction(aiokafka_producer, make_aiokafka_consumer(enable_auto_commit=False))


def test_producer_without_transactional_id_is_reported():
    def block():
        with transaction_sync(Producer(NOWHERE)):
            pass

    with pytest.raises(FatalError, match=r"transactional\.id"):
        block()


async def test_aiokafka_producer_without_transactional_id_is_reported():
    producer = AIOKafkaProducer()

    async def block():
        async with transaction(producer):
            pass

    with pytest.raises(FatalError, match="transaction"):
        await block()
    await producer.stop()


async def test_aiokafka_timeout_is_retriable(aiokafka_producer, monkeypatch):
    monkeypatch.setattr(aiokafka_producer, "commit_transaction", asyncio.Event().wait)
    client = AiokafkaClient(aiokafka_producer, None)

    with pytest.raises(TimeoutError) as caught:
        await client.commit(timeout_s=0)

    assert type(client.typed(caught.value, doing="cannot commit")) is RetriableError


async def test_aiokafka_state_assertion_becomes_an_error(aiokafka_producer, monkeypatch):
    async def begin_transaction():
        raise AssertionError("Invalid state transition")

    monkeypatch.setattr(aiokafka_producer, "begin_transaction", begin_transaction)

    with pytest.raises(FatalError, match="Invalid state transition"):
        await transaction(aiokafka_producer).__aenter__()


def confluent_error(code, **flags):
    return KafkaException(KafkaError(code, "told", **flags))


@pytest.mark.parametrize(
    ("error", "expected", "kafka_error"),
    [
        (confluent_error(KafkaError._FENCED, fatal=True), FencedError, ErrorCode.PRODUCER_FENCED),
        (confluent_error(KafkaError.INVALID_PRODUCER_EPOCH), FencedError, ErrorCode.INVALID_PRODUCER_EPOCH),
        (confluent_error(KafkaError.INVALID_TXN_STATE, fatal=True), FatalError, ErrorCode.INVALID_TXN_STATE),
        (confluent_error(KafkaError._STATE), FatalError, None),
        (confluent_error(KafkaError._TIMED_OUT, retriable=True), RetriableError, ErrorCode.REQUEST_TIMED_OUT),
        (confluent_error(22, txn_requires_abort=True), RebalancedError, ErrorCode.ILLEGAL_GENERATION),
        (confluent_error(113, txn_requires_abort=True), RebalancedError, ErrorCode.STALE_MEMBER_EPOCH),
        (confluent_error(120, txn_requires_abort=True), AbortableError, ErrorCode.TRANSACTION_ABORTABLE),
        (confluent_error(KafkaError._INCONSISTENT, txn_requires_abort=True), AbortableError, None),
    ],
)
def test_librdkafka_flags_classify_errors(error, expected, kafka_error):
    typed = ConfluentClient(Producer(NOWHERE), None, called).typed(error, doing="cannot commit")

    assert type(typed) is expected
    assert typed.kafka_error is kafka_error
    assert str(typed) == "cannot commit: told"


@pytest.mark.parametrize(
    ("error", "expected", "kafka_error"),
    [
        (errors.ProducerFenced(), FencedError, ErrorCode.INVALID_PRODUCER_EPOCH),
        (TimeoutError(), RetriableError, None),
        (errors.KafkaTimeoutError(), RetriableError, None),
        (errors.NotLeaderForPartitionError(), RetriableError, ErrorCode.NOT_LEADER_OR_FOLLOWER),
        (errors.TopicAuthorizationFailedError("t"), AbortableError, ErrorCode.TOPIC_AUTHORIZATION_FAILED),
        (errors.IllegalGenerationError(), RebalancedError, ErrorCode.ILLEGAL_GENERATION),
        (errors.IllegalOperation("not started"), FatalError, None),
    ],
)
async def test_aiokafka_errors_are_classified(aiokafka_producer, error, expected, kafka_error):
    typed = AiokafkaClient(aiokafka_producer, None).typed(error, doing="cannot commit")

    assert type(typed) is expected
    assert typed.kafka_error is kafka_error
    assert str(typed).startswith("cannot commit: ")


@pytest.mark.parametrize("error", [ValueError("mine"), AssertionError()])
async def test_foreign_errors_are_not_classified(aiokafka_producer, error):
    assert AiokafkaClient(aiokafka_producer, None).typed(error, doing="cannot commit") is None
    assert ConfluentClient(Producer(NOWHERE), None, called).typed(error, doing="cannot commit") is None


@pytest.mark.parametrize(
    ("code", "is_retryable"), [(ErrorCode.MESSAGE_TOO_LARGE, False), (ErrorCode.TRANSACTION_ABORTABLE, True)]
)
def test_permanent_rejection_is_not_retryable(code, is_retryable):
    assert AbortableError("no", kafka_error=code).retryable is is_retryable


@pytest.mark.parametrize(
    ("code", "kind"),
    [
        ("transaction-retriable", RetriableError),
        ("transaction-aborted", AbortableError),
        ("group-rebalanced", RebalancedError),
        ("producer-unusable", FatalError),
        ("producer-fenced", FencedError),
    ],
)
def test_error_codes_are_stable(code, kind):
    assert kind.code == code


async def test_aiokafka_consumer_that_is_not_started_is_rejected(aiokafka_producer, make_aiokafka_consumer):
    consumer = make_aiokafka_consumer(group_id="g", enable_auto_commit=False, isolation_level="read_committed")

    with pytest.raises(ConfigError, match="not started"):
        await transaction(aiokafka_producer, consumer).__aenter__()


def test_records_in_an_iterator_are_rejected(consumer):
    with pytest.raises(TypeError, match="list"):
        transaction_sync(Producer(NOWHERE), consumer, records=iter([]))


def test_records_without_a_consumer_or_with_retries_are_rejected(consumer):
    with pytest.raises(ConfigError, match="consumer"):
        transaction_sync(Producer(NOWHERE), records=[])
    with pytest.raises(ConfigError, match="retried"):
        transaction_sync(Producer(NOWHERE), consumer, records=[], retries=1)


class FencedProducer:
    """A minimal fake confluent-kafka producer that has been fenced."""

    def begin_transaction(self):
        raise confluent_error(KafkaError._FENCED, fatal=True)


def test_original_fatal_error_is_reported():
    client = ConfluentClient(FencedProducer(), None, called)

    typed = client.typed(confluent_error(KafkaError._FATAL), doing="cannot send")

    assert type(typed) is FencedError


def test_fatal_error_that_a_callback_masks_is_classified():
    masked = SystemError("flush returned NULL without setting an exception")

    assert type(ConfluentClient(FencedProducer(), None, called).typed(masked, doing="cannot send")) is FencedError


async def test_aiokafka_consumer_must_read_committed_records(aiokafka_producer, make_aiokafka_consumer):
    settings = {"group_id": "g", "enable_auto_commit": False}
    with pytest.raises(ConfigError, match="uncommitted"):
        transaction(aiokafka_producer, make_aiokafka_consumer(**settings))
    transaction(aiokafka_producer, make_aiokafka_consumer(**settings, isolation_level="read_committed"))
