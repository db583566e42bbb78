"""A table that the library created stays the library's after a broker has run on its data directory."""

import json

import pytest

from exactlog.cli.main import main
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import NotFoundError
from exactlog.log import Committed, open_partition
from exactlog.storage.catalog.catalog import Catalog, TopicState
from exactlog.testing import Broker
from tests.support.raw_client import RawClient


def test_table_stays_writable_after_each_broker_run(tmp_path):
    path = tmp_path / "topic=orders-part=0"
    for number in range(3):
        with open_partition(path) as table:
            assert table.append([b"%d" % number], origin_id=7) == Committed(number + 1, number, number)
        with Broker(data_dir=tmp_path):
            pass

    with open_partition(path) as table:
        assert [record.value for record in table.read()] == [b"0", b"1", b"2"]


@pytest.mark.parametrize(
    ("partition", "command"),
    [(0, "produce orders hello"), (0, "topic create orders"), (1, "topic alter orders --partitions 2")],
)
def test_topic_that_needs_a_tables_directory_fails_until_the_table_is_moved(tmp_path, capsys, partition, command):
    path = tmp_path / "data" / f"topic=orders-part={partition}"
    with open_partition(path) as table:
        table.append([b"kept"])
    with Broker(data_dir=path.parent) as broker:
        if partition:
            broker.create_topic("orders")
        arguments = [*command.split(), "-b", broker.bootstrap_servers]

        assert main(arguments) != 0

        error = json.loads(capsys.readouterr().err.splitlines()[-1])["error"]
        assert (error["kafka_error"], error["retryable"]) == (ErrorCode.INVALID_TOPIC_EXCEPTION, False)
        assert str(path) in error["message"]
        moved = path.rename(tmp_path / path.name)
        assert main(arguments) == 0
    with open_partition(moved) as table:
        assert [record.value for record in table.read()] == [b"kept"]


def test_partition_of_a_topic_that_is_being_deleted_is_not_writable(tmp_path):
    with Broker(data_dir=tmp_path) as broker, RawClient(broker.port) as client:
        client.create_topic("orders")
    catalog = Catalog(str(tmp_path / "catalog.db"))
    (topic,) = [topic for topic in catalog.topics() if topic.name == "orders"]
    catalog.set_topic_state(topic.topic_id, TopicState.DELETING)
    catalog.close()

    with pytest.raises(NotFoundError):
        open_partition(tmp_path / "topic=orders-part=0")
