"""The calls with which a test arranges and checks a broker: `produce`, `records`, `reset` and the faults."""

import asyncio
import os

import pydantic
import pytest
from confluent_kafka import Producer

from exactlog.client import TopicPartition, connect
from exactlog.client.registry import RegistryClient
from exactlog.errors import ConfigError
from exactlog.storage.fs import sync
from exactlog.testing import AsyncBroker, Broker, ErrorCode


class Order(pydantic.BaseModel):
    id: int


@pytest.fixture
def broker():
    with Broker() as running:
        yield running


def values(broker, topic="orders"):
    return [record.value for record in broker.records(topic)]


def test_produce_encodes_bytes_text_and_json(broker):
    for value in (b"\xff", "é", {"id": 1}, Order(id=2), 0, None):
        broker.produce("orders", value)

    assert values(broker) == [b"\xff", "é".encode(), b'{"id":1}', b'{"id":2}', b"0", None]


@pytest.mark.parametrize("security", [False, True])
def test_records_are_ordered_by_partition_and_keep_keys_and_headers(security):
    with Broker(config={"num.partitions": 3}, security=security) as broker:
        broker.produce("orders", "x", key="a", headers={"by": "ada"}, partition=2)
        broker.produce("orders", "y", key=7, partition=0)

        found = [(record.partition, record.key, record.headers) for record in broker.records("orders")]

    assert found == [(0, b"7", ()), (2, b"a", (("by", b"ada"),))]


def test_records_omit_aborted_and_open_transactions(broker):
    broker.create_topic("orders")
    producer = Producer({**broker.client_config(), "transactional.id": "t"})
    producer.list_topics("orders", 30)
    producer.init_transactions(30)
    for value, end in ((b"aborted", producer.abort_transaction), (b"committed", producer.commit_transaction)):
        producer.begin_transaction()
        producer.produce("orders", value)
        assert producer.flush(30) == 0
        assert values(broker) == []
        end(30)

    assert broker.records("orders", count=1)[0].value == b"committed"


def test_records_timeout_shows_the_records_or_the_topics(broker):
    broker.produce("orders", "only one")

    with pytest.raises(TimeoutError, match="only one"):
        broker.records("orders", count=2, timeout_s=0.03)
    with pytest.raises(TimeoutError, match="'orders'"):
        broker.records("odrers", count=1, timeout_s=0)


async def test_async_records_wait_for_a_concurrent_produce():
    async with AsyncBroker() as broker:
        [record], _ = await asyncio.gather(broker.records("orders", count=1), broker.produce("orders", "x"))

    assert record.value == b"x"


def test_produce_and_records_do_not_meet_faults(broker):
    faults = [broker.faults.drop(api) for api in ("ApiVersions", "Produce", "Fetch")]
    broker.produce("orders", "x")

    assert values(broker) == [b"x"]
    assert [fault.hits for fault in faults] == [0, 0, 0]


@pytest.mark.parametrize("in_memory", [False, True])
async def test_reset_empties_the_broker_and_keeps_its_identity(in_memory):
    async with AsyncBroker(config={"in.memory": in_memory}) as broker:
        url = f"kafka://{broker.bootstrap_servers}"
        async with connect(url) as client:
            await client.create_topic("orders", replication_factor=3)
            await client.commit_offsets("billing", {TopicPartition("orders", 0): 0})
            cluster = await client.describe_cluster()
            old_producer = await client.init_producer_id()
        broker.faults.drop("Metadata")
        broker.clock.advance_ms(86_400_000)
        tomorrow_ms = broker.clock.now_ms()

        await broker.reset()

        async with connect(url) as client:
            assert await client.list_topics() == ()
            assert await client.list_groups() == ()
            assert await client.describe_cluster() == cluster
            assert (await client.init_producer_id()).producer_id > old_producer.producer_id
        assert broker.clock.now_ms() < tomorrow_ms


@pytest.mark.slow
def test_producer_that_outlives_resets_keeps_working(broker):
    producer = Producer({**broker.client_config(), "enable.idempotence": True})
    for value in (b"1", b"2", b"3"):
        broker.reset()
        producer.produce("orders", value)
        assert producer.flush(30) == 0
        assert values(broker) == [value]


@pytest.mark.slow
def test_reset_after_a_kill_deletes_the_schemas():
    with Broker(registry=True) as broker:
        registry = RegistryClient(broker.registry_url)
        registry.request("POST", "/subjects/orders-value/versions", {"schema": '"int"'})
        broker.kill()
        broker.reset()

        assert registry.request("GET", "/subjects") == []


def test_reset_never_deletes_a_given_directory(tmp_path):
    with Broker(tmp_path) as broker:
        broker.produce("orders", "kept")
        with pytest.raises(ConfigError):
            broker.reset()

        assert values(broker) == [b"kept"]


@pytest.mark.parametrize("is_temporary", [True, False])
def test_only_a_given_directory_is_synced_and_both_survive_a_kill(tmp_path, monkeypatch, is_temporary):
    synced = set()
    monkeypatch.setattr(sync, "_sync_descriptor", lambda descriptor, **_: synced.add(os.fstat(descriptor).st_ino))
    with Broker(None if is_temporary else tmp_path) as broker:
        broker.produce("orders", "x")
        broker.kill()
        files = {path.stat().st_ino for path in broker.data_dir.rglob("*")}
        broker.restart()

        assert values(broker) == [b"x"]
        assert files.isdisjoint(synced) == is_temporary


@pytest.mark.parametrize(
    "mistake",
    [{"count": 1}, {"topic": ["orders"]}, {"partition": "0"}, {"when": True}, {"error_code": "TOO_BIG"}, {"api": None}],
    ids=str,
)
def test_mistyped_fault_argument_is_rejected(mistake):
    with pytest.raises(ConfigError):
        Broker().faults.fail(**{"api": "Produce", "error_code": ErrorCode.MESSAGE_TOO_LARGE} | mistake)


@pytest.mark.parametrize("error", ["MESSAGE_TOO_LARGE", 10])
def test_fault_takes_an_error_by_name_or_number(error):
    assert Broker().faults.fail("Produce", error).action.error_code is ErrorCode.MESSAGE_TOO_LARGE
