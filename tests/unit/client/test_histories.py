"""The client lists the same history that the partition's table has."""

import asyncio
import time
from types import SimpleNamespace

import pytest

from exactlog.client.adapters import connect
from exactlog.client.ports import HIGH_WATERMARK, ClientSettings
from exactlog.client.wire import histories
from exactlog.client.wire.histories import WireHistories
from exactlog.client.wire.retries import Progress, retry
from exactlog.core.deltalog.table_history import table_history
from exactlog.core.log.positions import check_continuity
from exactlog.core.model.errors import UnavailableError
from exactlog.core.model.ids import TopicPartition
from exactlog.core.protocol.messages.offset_for_leader_epoch import (
    EpochEndOffset,
    OffsetForLeaderEpochResponse,
    OffsetForLeaderTopicResult,
)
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


class EpochLeader:
    """A connection to a leader whose partition has one record in each of these epochs."""

    versions = SimpleNamespace(pick=lambda *_, **__: 4)

    def __init__(self, epochs):
        self.epochs = epochs
        self.request_count = 0

    async def request(self, request, _response, *, version):
        self.request_count += 1
        earlier = [epoch for epoch in self.epochs if epoch <= request.topics[0].partitions[0].leader_epoch]
        end = EpochEndOffset(partition=0, leader_epoch=earlier[-1], end_offset=len(earlier))
        return OffsetForLeaderEpochResponse(topics=(OffsetForLeaderTopicResult(topic="orders", partitions=(end,)),))


@pytest.mark.parametrize(
    ("epochs", "rounds_max", "requests_max"),
    [(range(501), 9, 501), (range(0, 501, 2), 13, 501), ([0, 200, 400, 500], 4, 13)],
    ids=["every-restart", "every-other-restart", "rare-writes"],
)
async def test_hundreds_of_epochs_take_few_round_trips(epochs, rounds_max, requests_max):
    leader, walk, rounds = EpochLeader(epochs), histories._Walk(500, ()), 0
    topics = {"orders": SimpleNamespace(leader_epoch=lambda _: 500)}

    while await histories._walk_one_round(leader, {ORDERS: walk}, topics):
        rounds += 1

    assert walk.found[::-1] == [(epoch, offset) for offset, epoch in enumerate(epochs)]
    assert rounds <= rounds_max
    assert leader.request_count <= requests_max


async def test_deadline_restarts_with_a_new_step():
    progress = Progress()

    async def walk():
        time.sleep(0.3)  # noqa: ASYNC251  the loop cannot act on the deadline before the step is noted
        progress.note(1)
        await asyncio.sleep(0)
        await asyncio.sleep(0)
        return "done"

    assert await retry("walk", walk, ClientSettings(deadline_ms=250), progress) == "done"


@pytest.mark.usefixtures("patient_deadlines")
async def test_repeated_steps_do_not_restart_the_deadline():
    progress = Progress()

    async def walk():
        progress.note(1)
        raise UnavailableError("the connection was lost")

    with pytest.raises(UnavailableError, match="gave up"):
        await retry("walk", walk, ClientSettings(deadline_ms=50, backoff_ms=1, backoff_ms_max=1), progress)
