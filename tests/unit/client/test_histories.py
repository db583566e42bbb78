"""The client lists the same history that the partition's table has."""

import pytest

from exactlog.client.adapters import connect
from exactlog.client.ports import HIGH_WATERMARK
from exactlog.client.wire.histories import WireHistories
from exactlog.core.deltalog.table_history import table_history
from exactlog.core.log.positions import check_continuity
from exactlog.core.model.ids import TopicPartition
from exactlog.core.record.batch_builder import NewRecord
from exactlog.storage.deltalog.table_reader import open_table
from exactlog.testing import AsyncBroker

ORDERS = TopicPartition("orders", 0)


async def test_history_has_each_epoch_that_wrote_and_the_deleted_markers(tmp_path):
    async with AsyncBroker(data_dir=tmp_path) as broker, connect(f"kafka://{broker.bootstrap_servers}") as client:

        async def history():
            return (await client.describe_histories([ORDERS]))[ORDERS]

        await client.create_topic("orders")
        for count in (2, 0, 3):
            for _ in range(count):
                await client.produce("orders", [NewRecord(b"x")])
            await broker.restart()
        assert (await history()).epochs == ((0, 0), (2, 2), (3, 5))

        await client.delete_records({ORDERS: 3})
        async with connect(f"kafka://{broker.bootstrap_servers}") as fresh:
            assert (await fresh.describe_histories([ORDERS]))[ORDERS].epochs == ((2, 3), (3, 5))

        async with client.transactional_producer("writer") as producer:
            await producer.begin()
            await producer.produce("orders", [NewRecord(b"x")])
            await producer.commit()
        while (await history()).end_offset < 7:  # the marker follows the response
            pass
        await client.delete_records({ORDERS: 6})
        await client.delete_records({ORDERS: HIGH_WATERMARK})
        found = await history()

    assert (found.start_offset, found.complete_from, found.epoch_before(7)) == (7, 6, 3)
    assert table_history(open_table(tmp_path / "topic=orders-part=0").snapshot()) == found


@pytest.mark.parametrize("count_before_restart", [0, 1])
async def test_trim_during_the_walk_is_not_taken_for_a_restore(tmp_path, monkeypatch, count_before_restart):
    async with AsyncBroker(data_dir=tmp_path) as broker, connect(f"kafka://{broker.bootstrap_servers}") as client:
        await client.create_topic("orders")
        for _ in range(count_before_restart):
            await client.produce("orders", [NewRecord(b"x")])
        await broker.restart()
        await client.produce("orders", [NewRecord(b"x")] * 3)
        position = (await client.describe_histories([ORDERS]))[ORDERS].begin(1)
        walk = WireHistories._attempt

        async def walk_after_a_trim(*arguments):
            await client.delete_records({ORDERS: 2})
            return await walk(*arguments)

        monkeypatch.setattr(WireHistories, "_attempt", walk_after_a_trim)
        history = (await client.describe_histories([ORDERS]))[ORDERS]

    assert history.epochs == ((1, 2),)
    assert check_continuity(position, history) is None
