"""`__consumer_offsets` behaves like a compacted topic for its readers, and large cleanups are split."""

from confluent_kafka import Consumer, TopicPartition

from exactlog.broker.coordinator import groups, shard_runner
from exactlog.core.protocol.messages.delete_topics import DeleteTopicsRequest
from exactlog.testing import Broker
from tests.support.raw_client import RawClient
from tests.support.waiting import wait_until

OFFSETS = "__consumer_offsets"


def consumer_of(broker, group):
    return Consumer({"bootstrap.servers": broker.bootstrap_servers, "group.id": group, "auto.offset.reset": "error"})


def test_reader_below_the_log_start_continues_with_the_live_records(monkeypatch):
    monkeypatch.setattr(shard_runner, "COORDINATOR_LOG_BYTES_MAX", 300)
    with Broker(config={"in.memory": True}) as broker:
        broker.create_topic("orders")
        consumer, offsets = consumer_of(broker, "billing"), TopicPartition(OFFSETS, 0, 0)
        for offset in range(10):
            consumer.commit(offsets=[TopicPartition("orders", 0, offset)], asynchronous=False)
        assert consumer.get_watermark_offsets(offsets)[0] == 0
        broker.clock.advance_ms(groups.READER_GRACE_MS)
        wait_until(lambda: consumer.get_watermark_offsets(offsets)[0] > 0)

        consumer.assign([offsets])
        first = consumer.poll(30)

        assert first.error() is None
        assert first.offset() > 0
        consumer.close()


def test_deleting_a_topic_removes_its_offsets_from_every_slice_of_groups(monkeypatch):
    monkeypatch.setattr(groups, "_CLEANUP_OFFSETS_MAX", 1)
    with Broker(config={"in.memory": True}) as broker:
        broker.create_topic("orders")
        consumers = [consumer_of(broker, f"group-{number}") for number in range(3)]
        for consumer in consumers:
            consumer.commit(offsets=[TopicPartition("orders", 0, 7)], asynchronous=False)
        offsets = TopicPartition(OFFSETS, 0)

        with RawClient(broker.port) as raw:
            raw.ask(DeleteTopicsRequest(topic_names=("orders",)), 5)

        wait_until(lambda: consumers[0].get_watermark_offsets(offsets) == (0, 3 + 3))
        for consumer in consumers:
            consumer.close()
