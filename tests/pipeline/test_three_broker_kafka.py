"""The WAL, the event journal and the Spark sink on a three-broker Apache Kafka while brokers fail.

All three write at the same time. Each must keep writing while a broker is down, and must lose and duplicate nothing.
"""

import asyncio
import itertools
import signal
import uuid

import pytest

from exactlog.client import ClientSettings, connect
from exactlog.journal import Journals
from exactlog.wal import Wal
from tests.peers.apache_kafka import kafka_jars, three_broker_cluster
from tests.peers.gate import skip_without_peer
from tests.support.waiting import async_wait_until
from tests.support.write_ledger import WriteLedger, committed_values

pytestmark = [pytest.mark.peer, pytest.mark.xdist_group("spark")]

SETTINGS = ClientSettings(connect_timeout_ms=2_000, request_timeout_ms=3_000, deadline_ms=12_000)
PATIENT = ClientSettings(deadline_ms=120_000)
PROGRESS_TIMEOUT_S = 240
ENTITIES = [f"order-{number}" for number in range(6)]  # they cover the three partitions
ROWS_PER_BATCH = 30
SINK_ATTEMPTS_MAX = 6


@pytest.fixture(scope="module")
def nodes():
    with skip_without_peer():
        kafka_jars()
    with three_broker_cluster() as running:
        yield running


class Writers:
    """The three workloads, and the acknowledgements that each has received."""

    def __init__(self, spark, bootstrap):
        self.name = f"t{uuid.uuid4().hex[:8]}"
        self.url = f"kafka://{bootstrap}"
        self.wal = WriteLedger()
        self.entities = {entity: WriteLedger() for entity in ENTITIES}
        self.batch_count = 0
        self.is_stopping = False
        self._spark = spark
        self._bootstrap = bootstrap

    def _numbers(self):
        return itertools.takewhile(lambda _: not self.is_stopping, itertools.count())

    async def write_wal(self, region):
        for number in self._numbers():
            entries = (b"%d-a" % number, b"%d-b" % number)
            with self.wal.writing(*entries):
                await region.write(3, entries)
            await asyncio.sleep(0.05)

    async def write_journal(self, journals, entity):
        for number in self._numbers():
            with self.entities[entity].writing(number):
                await journals[f"{self.name}-events", entity].append([{"number": number}])
            await asyncio.sleep(0.3)

    async def write_sink(self):
        for version in self._numbers():
            await asyncio.to_thread(self._save_batch, version)
            self.batch_count += 1
            await asyncio.sleep(1)

    def _save_batch(self, version):
        """Repeat a failed batch under the same version, as a job scheduler would."""
        # Spark finds Python data sources through the active session, which is set per thread.
        self._spark._jvm.SparkSession.setActiveSession(self._spark._jsparkSession)
        rows = self._spark.range(version * ROWS_PER_BATCH, (version + 1) * ROWS_PER_BATCH, numPartitions=1)
        writer = rows.selectExpr("string(id) AS key", "string(id) AS value").write.format("exactlog").mode("append")
        writer.options(bootstrap=self._bootstrap, topic=f"{self.name}-rows", txnAppId=self.name, txnVersion=version)
        for attempt in range(1, SINK_ATTEMPTS_MAX + 1):
            try:
                writer.save()
            except Exception:  # Spark wraps the sink's errors in its own types
                if attempt == SINK_ATTEMPTS_MAX:
                    raise
            else:
                return

    def _counts(self):
        return [self.batch_count, *(len(ledger.acknowledged) for ledger in (self.wal, *self.entities.values()))]

    async def wait_for_progress(self):
        """Wait until every workload has had another write acknowledged."""
        before = self._counts()
        await async_wait_until(
            lambda: all(now != then for now, then in zip(self._counts(), before, strict=True)),
            timeout_s=PROGRESS_TIMEOUT_S,
        )

    async def check(self, client):
        async with Wal.open(self.url, namespace=self.name, settings=PATIENT) as wal:
            entries = [entry async for entry in (await wal.open_region(1)).scan()]
        self.wal.check([entry.payload for entry in entries])
        assert [entry.sequence for entry in entries] == list(range(1, len(entries) + 1))
        async with Journals.open(self.url, client_settings=PATIENT) as journals:
            for entity, ledger in self.entities.items():
                ledger.check([found.event["number"] async for found in journals[f"{self.name}-events", entity].read()])
        rows = await committed_values(client, f"{self.name}-rows")
        assert sorted(map(int, rows)) == list(range(self.batch_count * ROWS_PER_BATCH))


async def wait_until_in_sync(client):
    """Wait until every partition has three in-sync replicas, as an operator does before the next restart."""

    async def is_in_sync():
        topics = [await client.describe_topic(topic.name) for topic in await client.list_topics(include_internal=True)]
        return all(len(partition.in_sync_replicas) >= 3 for topic in topics for partition in topic.partitions)

    await async_wait_until(is_in_sync, timeout_s=PROGRESS_TIMEOUT_S)


async def take_down(node, how, writers):
    outage = node.stopped(how)
    await asyncio.to_thread(outage.__enter__)
    try:
        await writers.wait_for_progress()
    finally:
        await asyncio.to_thread(outage.__exit__, None, None, None)


@pytest.mark.parametrize(
    "how", [signal.SIGSTOP, signal.SIGKILL, signal.SIGTERM], ids=["frozen broker", "kill", "rolling restart"]
)
async def test_broker_failure_loses_and_duplicates_nothing(spark, nodes, how):
    writers = Writers(spark, ",".join(node.bootstrap_servers for node in nodes.values()))
    async with connect(writers.url, PATIENT) as client:
        for topic in ("events", "rows"):
            await client.create_topic(f"{writers.name}-{topic}", partitions=3, config={"retention.ms": "-1"})
        async with Wal.open(writers.url, namespace=writers.name, settings=PATIENT, replication_factor=3) as wal:
            await wal.open_region(1, create=True)
        async with (
            Wal.open(writers.url, namespace=writers.name, settings=SETTINGS) as wal,
            Journals.open(writers.url, client_settings=SETTINGS) as journals,
            asyncio.TaskGroup() as tasks,
        ):
            tasks.create_task(writers.write_wal(await wal.open_region(1)))
            tasks.create_task(writers.write_sink())
            for entity in ENTITIES:
                tasks.create_task(writers.write_journal(journals, entity))
            await writers.wait_for_progress()

            (wal_partition,) = (await client.describe_topic(f"{writers.name}_data_1")).partitions
            assert len(wal_partition.replicas) == 3
            for node_id in nodes if how is signal.SIGTERM else [wal_partition.leader_id]:
                await take_down(nodes[node_id], how, writers)
                await wait_until_in_sync(client)

            await writers.wait_for_progress()
            writers.is_stopping = True
        await writers.check(client)


async def test_topic_with_one_replica_logs_a_warning(nodes, caplog):
    url = f"kafka://{nodes[1].bootstrap_servers}"
    for _ in ("created", "opened again"):
        caplog.clear()
        async with Wal.open(url, namespace="single", settings=PATIENT, replication_factor=1) as wal:
            await wal.open_region(1, create=True)

        warned = [record.args[0] for record in caplog.records if record.name == "exactlog.client.replication"]
        assert sorted(warned) == ["single_data_1", "single_meta_1"]
    async with connect(url, PATIENT) as client:
        for topic in warned:  # other cases wait until every topic has three replicas in sync
            await client.delete_topic(topic)
