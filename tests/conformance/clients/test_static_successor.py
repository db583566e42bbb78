"""A static librdkafka consumer that has lost its session does not displace its successor."""

import time
from contextlib import closing

import pytest
from confluent_kafka import Consumer

from exactlog.testing import Broker
from tests.support.waiting import wait_until


@pytest.mark.slow
def test_consumer_that_was_busy_during_an_outage_is_fenced_by_its_successor():
    with Broker() as broker:
        broker.create_topic("orders")
        settings = {**broker.client_config(), "group.id": "g", "group.instance.id": "a", "log_level": 0}
        settings |= {"session.timeout.ms": 6_000, "heartbeat.interval.ms": 200, "reconnect.backoff.max.ms": 200}

        def join(consumer):
            consumer.subscribe(["orders"], on_assign=lambda *_: None)
            wait_until(lambda: consumer.poll(0.05) or consumer.assignment())

        with closing(Consumer(settings)) as busy, closing(Consumer(settings)) as successor:
            join(busy)
            broker.kill()
            wait_until(lambda: not busy.memberid())
            broker.restart()
            join(successor)
            time.sleep(5)  # for heartbeats of both

            assert busy.poll(30).error().name() == "_FATAL"
            assert successor.poll(1) is None
            assert successor.assignment()
