"""HTTP reads share the fetch budget with Kafka clients. A full budget shortens pages, and loses no record."""

import asyncio
import sys

import pytest

from exactlog.http.operations.reads import Waits
from exactlog.testing import Broker
from tests.http.support import Http
from tests.support import reader_crowds as crowds
from tests.support.raw_client import RawClient, Topic, base_offsets, batch_of
from tests.support.waiting import wait_until

VALUES = [f"{number:02}".ljust(100_000 if number == 7 else 20_000) for number in range(20)]


@pytest.fixture(scope="module")
def starved():
    with Broker(http=True, config={"fetch.bytes.in.flight.max": 1}) as broker, RawClient(broker.port) as raw:
        topic = raw.create_topic("orders", partitions=2)
        for partition in (0, 1):
            for values in (VALUES[:10], VALUES[10:]):
                raw.produce(topic, batch_of(*map(str.encode, values)), partition=partition)
        yield Http(broker.http_url)


@pytest.mark.parametrize("is_as_of", [False, True])
def test_short_pages_of_a_partition_return_every_record(starved, is_as_of):
    query = f"&version={starved.read('orders').json['version']}" if is_as_of else ""
    values, offset = [], 0
    while offset < len(VALUES):
        page = starved.read("orders", f"from={offset}{query}").json
        assert 0 < len(page["records"]) <= 4
        values += [each["value"] for each in page["records"]]
        offset = page["next_offset"]

    assert values == VALUES


@pytest.mark.parametrize("order", ["oldest", "newest"])
def test_short_pages_of_a_topic_return_every_record(starved, order):
    values, query = [], f"order={order}"
    while query:
        page = starved.get(f"topics/orders/records?{query}").json
        assert 0 < len(page["records"]) <= 5
        values += [each["value"] for each in page["records"]]
        query = page["next_cursor"] and f"cursor={page['next_cursor']}"

    assert sorted(values) == sorted(2 * VALUES)


@pytest.mark.skipif(sys.platform != "linux", reason="it depends on the sizes of socket buffers")
def test_stalled_read_shortens_fetches_until_its_client_disconnects():
    with Broker(http=True, config={"fetch.bytes.in.flight.max": 4 * 2**20}) as broker, RawClient(broker.port) as raw:
        topic = Topic(crowds.TOPIC, crowds.fill_topic(broker.port))
        with crowds.stalled_reads(broker.http_url, crowds.LARGE_READ, 1, together=False):
            assert base_offsets(raw.fetch(topic, 0, partition=1).records) == [0]

        wait_until(lambda: broker.metrics()["exactlog_fetch_in_flight_bytes"] == 0)
        assert len(base_offsets(raw.fetch(topic, 0, partition=1).records)) == 5


async def test_lagging_streams_continue_in_different_iterations_of_the_loop():
    waits = Waits()
    streams = [asyncio.create_task(waits.take_turn()) for _ in range(5)]
    counts = set()
    while len(streams) not in counts:
        await asyncio.sleep(0)
        counts.add(sum(stream.done() for stream in streams))

    assert counts == {0, 1, 2, 3, 4, 5}
