"""A table that the library created stays the library's after a broker has run on its data directory."""

import pytest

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


def test_partition_of_a_topic_that_is_being_deleted_is_not_writable(tmp_path):
    with Broker(data_dir=tmp_path) as broker, RawClient(broker.port) as client:
        client.create_topic("orders")
    catalog = Catalog(str(tmp_path / "catalog.db"))
    (topic,) = [topic for topic in catalog.topics() if topic.name == "orders"]
    catalog.set_topic_state(topic.topic_id, TopicState.DELETING)
    catalog.close()

    with pytest.raises(NotFoundError):
        open_partition(tmp_path / "topic=orders-part=0")
