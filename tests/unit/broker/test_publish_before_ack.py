"""With `delta.publish.before.ack`, an acknowledged record has a version file."""

import errno

import pytest

from exactlog.client import NewRecord, connect
from exactlog.storage.deltalog.table_reader import open_table
from exactlog.testing import Broker
from exactlog.testing.faults import armed
from tests.support.time_travel import MODES

pytestmark = pytest.mark.same_on_either

SETTING = {"delta.publish.before.ack": "true"}


def published_end(root):
    return open_table(root / "topic=orders-part=0").snapshot().next_offset


@pytest.mark.parametrize("mode", ["journal", "none"])
async def test_plain_and_transactional_produce_wait_for_their_version(tmp_path, mode):
    with Broker(data_dir=tmp_path, config=MODES[mode]) as broker:
        broker.create_topic("orders")
        async with (
            connect(f"kafka://{broker.bootstrap_servers}") as client,
            client.transactional_producer("t") as producer,
        ):
            await client.alter_topic_configs("orders", SETTING)
            await producer.begin()
            for count, writer in enumerate([client, producer] * 3, 1):
                await writer.produce("orders", [NewRecord(b"value")], partition=0)
                assert published_end(tmp_path) == count
            await producer.commit()


@pytest.mark.slow
async def test_produce_whose_version_cannot_be_published_is_retried_and_stored_once(tmp_path):
    with Broker(data_dir=tmp_path, config=MODES["journal"]) as broker:
        broker.create_topic("orders", config=SETTING)
        async with connect(f"kafka://{broker.bootstrap_servers}") as client:
            with armed("storage.publish.before_link", OSError(errno.ENOSPC, "full")) as fault:
                await client.produce("orders", [NewRecord(b"value")], partition=0)
            assert fault.has_fired
            assert published_end(tmp_path) == 1
