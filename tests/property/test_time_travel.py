"""At every time, debits and credits hold exactly the transfers that had committed, whatever happens later.

The transfers are generated, and each time is read again later.
"""

import random
import shutil
from contextlib import AsyncExitStack
from itertools import count, product

import pytest

from exactlog.backup import create_backup, restore_backup
from exactlog.client import NewRecord, connect
from exactlog.log import open_partition
from exactlog.testing.faults import armed
from tests.support.time_travel import MODES, START_MS, SetClock, broker_on
from tests.support.waiting import async_wait_until
from tests.unit.pipeline.read.test_unpublished_tail import values_in

pytestmark = pytest.mark.same_on_either

TOPICS = ("debits", "credits")


class Bank:
    """Runs overlapping transfers, and notes the time from which each value must be visible."""

    def __init__(self, seed):
        self.dice = random.Random(seed)
        self.clock = SetClock()
        self.latest_ms = START_MS
        self.times = {START_MS}
        self.written = {topic: [] for topic in TOPICS}
        self.visible_from = {}
        self.numbers = count()

    def move_clock(self):
        """Move the clock either way. A write must follow, so that the broker stores the time."""
        self.clock.time_ms = self.latest_ms + self.dice.choice([-30_000, -2, 0, 1, 1, 3, 20])
        self.latest_ms = max(self.latest_ms, self.clock.time_ms)
        self.times |= {self.latest_ms, max(START_MS, self.latest_ms - 1)}

    async def write(self, writer, topic, value):
        stamp_ms = self.clock.time_ms - self.dice.choice([0, 2, 5_000, 3_600_000])
        await writer.produce(topic, [NewRecord(value, timestamp_ms=stamp_ms)], partition=0)
        self.written[topic].append(value)

    async def transfers(self, producer):
        """Make one write between two yields."""
        while True:
            value = b"transfer %d" % next(self.numbers)
            await producer.begin()
            for topic in self.dice.sample(TOPICS, 2):
                await self.write(producer, topic, value)
                yield
            if self.dice.random() < 0.25:
                await producer.abort()
            else:
                await producer.commit()
                self.visible_from[value] = self.latest_ms
            yield

    async def notes(self, client):
        while True:
            value = b"note %d" % next(self.numbers)
            await self.write(client, self.dice.choice(TOPICS), value)
            self.visible_from[value] = self.latest_ms
            yield

    async def commit_with_one_marker(self, producer):
        value = b"transfer %d" % next(self.numbers)
        await producer.begin()
        for topic in TOPICS:
            await self.write(producer, topic, value)
        self.move_clock()
        with (
            armed("txn.marker.after_some", OSError("injected")) as fault,
            armed("txn.marker.before", OSError("injected"), at=3),  # The commit journal's engine tries twice.
        ):
            await producer.commit()
            await async_wait_until(lambda: fault.has_fired)
        self.visible_from[value] = self.latest_ms

    async def run_until_killed(self, broker, copy_to=None):
        async with AsyncExitStack() as stack:
            client = await stack.enter_async_context(connect(f"kafka://{broker.bootstrap_servers}"))
            producers = [await stack.enter_async_context(client.transactional_producer(name)) for name in "abcd"]
            notes = self.notes(client)
            writers = [notes, *map(self.transfers, producers[1:])]
            for _ in range(24):
                self.move_clock()
                await anext(self.dice.choice(writers))
            await self.commit_with_one_marker(producers[0])
            self.move_clock()
            await anext(notes)
            self.check(broker.data_dir)
            broker.kill()
            if copy_to:
                shutil.copytree(broker.data_dir, copy_to)
            self.check(broker.data_dir)
            self.move_clock()
            broker.start()
            await anext(notes)

    def expected(self, topic, time_ms):
        return [value for value in self.written[topic] if self.visible_from.get(value, time_ms + 1) <= time_ms]

    def check(self, root):
        for topic in TOPICS:
            with open_partition(root / f"topic={topic}-part=0", read_only=True) as partition:
                for time_ms in self.times:
                    found = [record.value for record in partition.read(as_of_timestamp=time_ms)]
                    assert found == self.expected(topic, time_ms), (topic, time_ms - START_MS)


@pytest.mark.sample(1)
@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(1, 5))])
@pytest.mark.parametrize("mode", ["journal", "files", "none", pytest.param("interval", marks=pytest.mark.slow)])
async def test_topics_balance_at_every_time_and_later_reads_are_the_same(tmp_path, mode, seed):
    bank = Bank(f"{mode} {seed}")
    with broker_on(bank.clock, tmp_path / "data", MODES[mode]) as broker:
        for topic in TOPICS:
            broker.create_topic(topic, config={"segment.bytes": 1_000})
        for _ in range(2):
            await bank.run_until_killed(broker)
    bank.check(tmp_path / "data")


@pytest.mark.sample(1)
@pytest.mark.parametrize("mode", MODES)
async def test_spark_source_and_backup_of_a_killed_broker_have_the_same_times(tmp_path, mode):
    bank = Bank(mode)
    with broker_on(bank.clock, tmp_path / "live", MODES[mode]) as broker:
        for topic in TOPICS:
            broker.create_topic(topic)
        await bank.run_until_killed(broker, copy_to=tmp_path / "killed")
    for values in bank.written.values():  # The last note came after the copy.
        values[:] = [value for value in values if value != list(bank.visible_from)[-1]]
    create_backup(tmp_path / "backup", tmp_path / "killed")
    restore_backup(tmp_path / "backup", tmp_path / "restored")

    bank.check(tmp_path / "restored")
    for source, time_ms in product(("killed", "backup"), bank.times):
        found = values_in(tmp_path / source, timestampAsOf=str(time_ms), maxBytesPerPartition="1k")
        assert found == bank.expected("credits", time_ms) + bank.expected("debits", time_ms)
