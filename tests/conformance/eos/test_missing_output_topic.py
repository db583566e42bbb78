"""A block sends to a topic that the broker does not create. A loop that retried that error would never end."""

import pytest
from confluent_kafka import Producer

from exactlog.core.model.error_code import ErrorCode
from exactlog.eos import AbortableError, RetriableError, transaction
from exactlog.testing import Broker
from tests.conformance.eos.client_adapters import QUIET, AiokafkaFace


@pytest.fixture
def broker():
    with Broker(config={"auto.create.topics.enable": False}) as broker:
        broker.create_topic("audit")
        yield broker


@pytest.fixture(params=["confluent-kafka", "aiokafka"])
async def producer(request, broker):
    """A producer that has committed once, so that the tests' short timeouts need not cover its start."""
    face = AiokafkaFace(broker.bootstrap_servers)
    settings = {**broker.client_config(), **QUIET, "transactional.id": "shop", "topic.metadata.propagation.max.ms": 100}
    producer = await face.producer("shop") if request.param == face.name else Producer(settings)
    await transaction(producer).run(lambda txn: txn.send("audit", b"first"))
    yield producer
    await face.close()


async def bill(txn):
    await txn.send("audit", b"billed")
    await txn.send("invoices", b"7")


async def test_missing_topic_aborts_the_block_and_is_not_retryable(broker, producer):
    for _ in range(2):  # librdkafka first fails the delivery, and later the call of `produce`
        with pytest.raises(AbortableError, match="invoices: the topic does not exist") as caught:
            await transaction(producer, timeout_ms=2_000, retries=3).run(bill)
        assert (caught.value.retryable, caught.value.kafka_error) == (False, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION)
    await transaction(producer).run(lambda txn: txn.send("audit", b"next"))

    assert [record.value for record in broker.records("audit", count=2)] == [b"first", b"next"]


@pytest.mark.parametrize("producer", ["aiokafka"], indirect=True)
async def test_topic_without_a_metadata_response_stays_retryable(broker, producer):
    broker.create_topic("invoices")

    with broker.faults.drop("Metadata"), pytest.raises(RetriableError):
        await transaction(producer, timeout_ms=1_000).run(lambda txn: txn.send("invoices", b"7"))
    await transaction(producer).run(bill)

    assert [record.value for record in broker.records("invoices", count=1)] == [b"7"]
