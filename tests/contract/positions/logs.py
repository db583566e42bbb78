"""A broker whose log the tests change under its readers."""

import asyncio
import shutil
from concurrent.futures import ThreadPoolExecutor

from exactlog.backup import create_backup, restore_backup
from exactlog.client import IsolationLevel, NewRecord, TopicPartition, connect
from exactlog.client.ports import EARLIEST, HIGH_WATERMARK, LATEST
from exactlog.log import compact_topics
from exactlog.testing import Broker
from tests.support.broker_fixtures import KAFKA_EXPIRY
from tests.support.waiting import async_wait_until


class ChangingLog:
    """Every topic has one partition. Each change applies to all the topics that are named."""

    def __init__(self, root):
        self.root = root
        self.data_dir = root / "data"
        self.broker = None
        self._port = 0
        self.start()

    @property
    def url(self):
        return f"kafka://{self.broker.bootstrap_servers}"

    def run(self, work):
        """Run `work(client)` with a new client."""

        async def connected():
            async with connect(self.url) as client:
                return await work(client)

        with ThreadPoolExecutor(1) as thread:
            return thread.submit(asyncio.run, connected()).result()

    def transact(self, records, *, is_committed=True):
        """Write `{topic: records}` in one transaction, and wait for its markers."""

        async def work(client):
            async with client.transactional_producer("writer") as producer:
                await producer.begin()
                for topic, of_topic in records.items():
                    await producer.produce(topic, of_topic, partition=0)
                await (producer.commit() if is_committed else producer.abort())
            await settled(client, records)

        self.run(work)

    def abort(self, topics):
        self.transact({topic: [NewRecord(b"aborted", b"aborted")] for topic in topics}, is_committed=False)

    def values(self, topic):
        """Return the committed values that a topic has now."""

        async def work(client):
            partition = TopicPartition(topic, 0)
            start, end = [(await client.list_offsets({partition: at}))[partition].offset for at in (EARLIEST, LATEST)]
            found = client.consume({partition: start}, ends={partition: end}, isolation=IsolationLevel.READ_COMMITTED)
            return [each.record.value.decode() async for each in found if each.record.value]

        return self.run(work)

    def create(self, topics):
        for topic in topics:
            self.broker.create_topic(topic, config={"retention.ms": -1})

    def trim(self, topics):
        self.run(lambda client: client.delete_records({TopicPartition(topic, 0): HIGH_WATERMARK for topic in topics}))

    def recreate(self, topics):
        async def work(client):
            for topic in topics:
                await client.delete_topic(topic)

        self.run(work)
        self.create(topics)

    def compact(self, topics, *, removes_tombstones):
        async def configure(client, policy):
            retention_ms = "0" if removes_tombstones else "3600000"
            for topic in topics:
                configs = {"cleanup.policy": policy, "delete.retention.ms": retention_ms, "segment.ms": "1"}
                await client.alter_topic_configs(topic, configs)

        self.run(lambda client: configure(client, "compact"))
        self.abort(topics)  # rolls the segments
        self.broker.stop()
        for _ in range(2):  # The first run only gives the tombstones their delete horizon.
            compact_topics(self.data_dir)
        self.start()
        self.run(lambda client: configure(client, "delete"))

    def copy(self):
        """Copy the directory of the stopped broker, and return a function that copies it back."""
        self.broker.stop()
        shutil.copytree(self.data_dir, self.root / "copy")
        self.start()
        return lambda: self._replace(lambda: shutil.copytree(self.root / "copy", self.data_dir))

    def back_up(self, name="backup"):
        """Back up the stopped broker, and return a function that restores the backup in its place."""
        self.broker.stop()
        create_backup(self.root / name, self.data_dir)
        self.start()
        return lambda: self._replace(lambda: restore_backup(self.root / name, self.data_dir))

    def close(self):
        self.broker.stop()

    def _replace(self, restore):
        self.broker.stop()
        shutil.rmtree(self.data_dir)
        restore()
        self.start()

    def start(self):
        config = {"flush.mode": "none", "offsets.topic.num.partitions": 1, "transaction.state.log.num.partitions": 1}
        config["group.initial.rebalance.delay.ms"] = 0
        self.broker = Broker(data_dir=self.data_dir, port=self._port, config=config | KAFKA_EXPIRY, http=True)
        self.broker.start()
        self._port = self.broker.port


async def settled(client, topics):
    """Wait until the topics have no open transaction."""
    latest = {TopicPartition(topic, 0): LATEST for topic in topics}

    async def is_settled():
        stable = await client.list_offsets(latest, isolation=IsolationLevel.READ_COMMITTED)
        return stable == await client.list_offsets(latest)

    await async_wait_until(is_settled)
