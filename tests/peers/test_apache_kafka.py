"""The Apache Kafka launcher starts a working broker."""

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition

from tests.peers.apache_kafka import ApacheKafka

pytestmark = [pytest.mark.peer, pytest.mark.xdist_group("kafka")]


def test_record_round_trips_through_apache_kafka(apache_kafka: ApacheKafka) -> None:
    producer = Producer({"bootstrap.servers": apache_kafka.bootstrap_servers})
    consumer = Consumer({"bootstrap.servers": apache_kafka.bootstrap_servers, "group.id": "unused"})

    producer.produce("greetings", key=b"k", value=b"hello")
    assert producer.flush(30) == 0
    consumer.assign([TopicPartition("greetings", 0, 0)])
    record = consumer.poll(30)
    consumer.close()

    assert record is not None
    assert (record.error(), record.key(), record.value()) == (None, b"k", b"hello")


def test_launcher_measures_the_time_to_the_first_responses(apache_kafka: ApacheKafka) -> None:
    assert 0 < apache_kafka.start_times.api_versions_ms <= apache_kafka.start_times.metadata_ms
