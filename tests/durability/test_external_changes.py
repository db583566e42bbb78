"""The delta log is the source of truth: an external change to it is either served or takes the partition offline."""

import pytest

from exactlog.core.model.error_code import ErrorCode
from exactlog.storage.fs.filesystem import OsFilesystem
from exactlog.testing import Broker
from tests.support.external_writer import put_version_in_place
from tests.support.raw_client import RawClient, batch_of, offsets_and_values
from tests.support.watching import wait_published

pytestmark = pytest.mark.both_engines


@pytest.fixture(params=["files", "journal"])
def engine(request):
    return request.param


@pytest.fixture
def broker(tmp_path, engine):
    with Broker(tmp_path, config={"commit.engine": engine}) as running:
        yield running


def test_externally_written_version_is_served_after_a_restart(broker, tmp_path):
    with RawClient(broker.port) as client:
        topic = client.create_topic("orders")
        client.produce(topic, batch_of(b"a", b"b"))
        wait_published(broker)
    broker.kill()
    put_version_in_place(OsFilesystem(), f"{tmp_path}/topic=orders-part=0", b"by", b"hand")
    broker.restart()

    with RawClient(broker.port) as client:
        assert client.produce(topic, batch_of(b"and on")).base_offset == 4
        records = client.fetch(topic, 0).records
    assert offsets_and_values(records) == [(0, b"a"), (1, b"b"), (2, b"by"), (3, b"hand"), (4, b"and on")]


def test_conflicting_external_version_stops_its_partition_and_names_both_txn_ids(broker, engine, tmp_path):
    with RawClient(broker.port) as client:
        topic = client.create_topic("orders", partitions=2)
        for partition in (0, 1):
            client.produce(topic, batch_of(b"a"), partition=partition)
        wait_published(broker)
        put_version_in_place(OsFilesystem(), f"{tmp_path}/topic=orders-part=0", b"b", txn_id="somebody-else:7")

        if engine == "journal":  # the conflict is detected only when the version is published
            client.produce(topic, batch_of(b"c"), partition=0)
            wait_published(broker)
        for _ in range(2):
            rejected = client.produce(topic, batch_of(b"c"), partition=0)
            assert rejected.error_code == ErrorCode.KAFKA_STORAGE_ERROR
            assert "somebody-else:7" in rejected.error_message
            assert "'broker-1:" in rejected.error_message
        assert client.fetch(topic, 0, partition=0).error_code == ErrorCode.KAFKA_STORAGE_ERROR
        assert client.produce(topic, batch_of(b"c"), partition=1).base_offset == 1
        assert offsets_and_values(client.fetch(topic, 0, partition=1).records) == [(0, b"a"), (1, b"c")]


def test_corrupt_partition_is_offline_until_repaired_and_others_are_served(broker, tmp_path, caplog):
    with RawClient(broker.port) as client:
        topic = client.create_topic("orders", partitions=2)
        for partition in (0, 1):
            for value in (b"a", b"b"):
                client.produce(topic, batch_of(value), partition=partition)
    broker.stop()
    commit = tmp_path / "topic=orders-part=0" / "_delta_log" / f"{1:020d}.json"
    document = commit.read_bytes()
    commit.write_bytes(document[:-10])
    broker.restart()

    with RawClient(broker.port) as client:
        assert client.fetch(topic, 0, partition=0).error_code == ErrorCode.KAFKA_STORAGE_ERROR
        rejected = client.produce(topic, batch_of(b"c"), partition=0)
        assert rejected.error_code == ErrorCode.KAFKA_STORAGE_ERROR
        assert commit.name in caplog.text
        assert offsets_and_values(client.fetch(topic, 0, partition=1).records) == [(0, b"a"), (1, b"b")]
    broker.kill()
    commit.write_bytes(document)
    broker.restart()

    with RawClient(broker.port) as client:
        assert offsets_and_values(client.fetch(topic, 0, partition=0).records) == [(0, b"a"), (1, b"b")]
