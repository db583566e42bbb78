"""A running broker never sends a corrupt batch to a client that might not verify it."""

import pytest
from confluent_kafka import Consumer, KafkaError, TopicPartition

from exactlog import client
from exactlog.broker.apis import fetch
from exactlog.client.ports import DamagedBatchError
from exactlog.core.model.error_code import ErrorCode
from exactlog.testing import Broker
from tests.support.raw_client import RawClient, base_offsets, batch_of

BATCH = batch_of(b"alice pays 100")
IN_THE_VALUE = len(BATCH) - 3


@pytest.fixture
def broker(tmp_path):
    with Broker(tmp_path) as running:
        yield running


@pytest.fixture
def raw(broker):
    with RawClient(broker.port) as connected:
        yield connected


@pytest.fixture
def topic(raw):
    created = raw.create_topic("payments")
    for _ in range(3):
        raw.produce(created, BATCH)
    return created


@pytest.fixture
def flip(tmp_path, raw, topic):
    """Flip one bit of the second batch."""
    assert base_offsets(raw.fetch(topic, 0).records) == [0, 1, 2]
    (segment,) = (path for path in tmp_path.rglob("*.log") if "payments" in str(path))

    def flip_bit(byte, bit=0):
        with segment.open("r+b", buffering=0) as file:
            file.seek(len(BATCH) + byte)
            changed = file.read(1)[0] ^ 1 << bit
            file.seek(len(BATCH) + byte)
            file.write(bytes([changed]))

    return flip_bit


def test_response_ends_before_a_batch_with_any_changed_byte(raw, topic, flip):
    leader_epoch = range(12, 16)  # no checksum covers it, and it changes no record
    for byte in (byte for byte in range(len(BATCH)) if byte not in leader_epoch):
        flip(byte, byte % 8)
        assert base_offsets(raw.fetch(topic, 0).records) == [0], byte
        at_the_batch = raw.fetch(topic, 1)
        assert at_the_batch.error_code in {ErrorCode.CORRUPT_MESSAGE, ErrorCode.KAFKA_STORAGE_ERROR}, byte
        flip(byte, byte % 8)
    assert base_offsets(raw.fetch(topic, 0).records) == [0, 1, 2]


def test_default_librdkafka_consumer_gets_an_error_instead_of_a_changed_value(broker, topic, flip):
    flip(IN_THE_VALUE)
    consumer = Consumer({"bootstrap.servers": broker.bootstrap_servers, "group.id": "readers", "log_level": 0})
    try:
        consumer.assign([TopicPartition(topic.name, 0, 0)])
        assert consumer.poll(30).value() == b"alice pays 100"
        assert consumer.poll(30).error().code() == KafkaError.INVALID_MSG
    finally:
        consumer.close()
    assert broker.metrics()["exactlog_corrupt_fetches_total"] > 0


async def test_own_client_still_reports_the_offsets_of_the_batch(broker, topic, flip):
    flip(IN_THE_VALUE)
    async with client.connect(f"kafka://{broker.bootstrap_servers}") as connected:
        with pytest.raises(DamagedBatchError) as caught:
            await anext(connected.consume({client.TopicPartition(topic.name, 0): 1}))
    assert (caught.value.offset, caught.value.next_offset) == (1, 2)


def test_response_ends_after_the_most_batches_that_one_turn_verifies(monkeypatch, raw, topic):
    monkeypatch.setattr(fetch, "VERIFIED_PER_TURN_MAX", 2)
    assert [base_offsets(raw.fetch(topic, offset).records) for offset in (0, 2)] == [[0, 1], [2]]
