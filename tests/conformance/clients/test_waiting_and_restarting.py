"""Consumers that wait for new records, and producers whose broker restarts."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from exactlog.core.model.ids import ZERO_UUID
from exactlog.testing import Broker
from tests.conformance.clients.client_interface import Sent
from tests.support.raw_client import RawClient, Topic, batch_of
from tests.support.watching import RequestCount


@pytest.mark.only_exactlog
@pytest.mark.needs("consume")
def test_consumer_at_the_end_receives_new_records(exactlog_broker, client, topic):
    fetches = RequestCount(exactlog_broker, "Fetch")
    with ThreadPoolExecutor(1) as thread, RawClient(exactlog_broker.port) as raw:
        consuming = thread.submit(client.consume, topic, 0, 2)
        fetches.wait_for(1)

        raw.produce(Topic(topic, ZERO_UUID), batch_of(b"first"))
        raw.produce(Topic(topic, ZERO_UUID), batch_of(b"second"))

        assert [record.value for record in consuming.result()] == [b"first", b"second"]


@pytest.mark.sample(1)
@pytest.mark.only_exactlog
@pytest.mark.needs("idempotence")
def test_idempotent_producer_survives_a_broker_crash_without_loss_or_duplicates(client_of_its_own):
    """In aiokafka #1004 and #1017, delivery failed across a broker restart."""
    records = [Sent(b"%d" % index) for index in range(3_000)]

    with Broker() as broker, client_of_its_own(broker.bootstrap_servers) as client:
        client.create_topic("t")

        def crash():
            broker.kill()
            broker.restart()

        offsets = client.produce("t", records, idempotent=True, meanwhile=crash)

        assert offsets == list(range(3_000))
        assert [record.value for record in client.consume("t", 0, 3_000)] == [record.value for record in records]
        assert client.ends("t") == (0, 3_000)
