"""Every program that promises exactly once, set up as its guide does it, behind one interface.

A value is text that is fed to a program once. The program must produce that value once.
"""

import asyncio
import json
import sqlite3
import threading
from concurrent.futures import Future
from contextlib import ExitStack, closing, suppress
from functools import partial

import pyarrow as pa
import pyarrow.parquet as pq
from aiokafka import AIOKafkaConsumer, AIOKafkaProducer
from confluent_kafka import Consumer, Producer
from deltalake import DeltaTable

from exactlog.cli.main import main
from exactlog.client import NewRecord
from exactlog.eos import FatalError, Outbox, Processor, TransactionError, transaction, transaction_sync
from exactlog.errors import DataLossError
from exactlog.journal import Journals
from exactlog.pipeline import export_delta, export_iceberg, export_parquet
from exactlog.wal import Wal
from tests.http.support import Http, with_client
from tests.support.micro_batches import write_micro_batch
from tests.support.spark_in_process import SparkInProcess
from tests.support.waiting import TIMEOUT_S, wait_until
from tests.unit.journal.projections.views import SqliteView

PARTITIONS = (0, 1)


class Program:
    """A job that reads a topic with the broker's retention, and writes another.

    Attributes:
        keeps_input_because: why retention cannot delete this program's unread input, or None if it can.
    """

    keeps_input_because = None

    def __init__(self, broker, folder):
        self.broker = broker
        self.folder = folder
        self.name = folder.name
        self.output = f"{self.name}-output"
        self.servers = broker.bootstrap_servers
        self._seen = {}
        folder.mkdir()
        self.set_up()

    def set_up(self):
        for topic in (self.name, self.output):
            self.broker.create_topic(topic, len(PARTITIONS))

    def feed(self, values):
        """Add `{partition: value}` to the input. A transaction writes it, so each partition ends with a marker."""

        async def write(client):
            async with client.transactional_producer(f"{self.name}-feeder") as producer:
                await producer.begin()
                for partition, value in values.items():
                    record = NewRecord(value.encode(), value.encode(), (), self.broker.clock.now_ms())
                    await producer.produce(self.name, [record], partition=partition)
                await producer.commit()
                await producer.init()  # waits for the markers

        with_client(self.servers, write)

    def start(self):
        """Start the process of a program that keeps running, unless it runs already."""

    def stop(self):
        """End that process."""

    def catch_up(self, newest):
        """Process the input, which ends with these values, or raise the program's error."""
        raise NotImplementedError

    def results(self):
        """Return every value that was ever produced. Output expires too, so this must be called after each run."""
        self._seen |= {(each.partition, each.offset): each.value.decode() for each in self.broker.records(self.output)}
        return list(self._seen.values())


class Service(Program):
    """A program that keeps its clients and its memory from `start` to `stop`."""

    _ended = None

    def start(self):
        if self._ended is None:
            self.is_stopping = False
            self._ended = Future()
            self.prepare()
            threading.Thread(target=self._serve, args=[self._ended], daemon=True).start()

    def prepare(self):
        """Create the objects that `interrupt` needs."""

    def serve(self):
        raise NotImplementedError

    def interrupt(self):
        self.is_stopping = True

    def _serve(self, ended):
        try:
            ended.set_result(self.serve())
        except BaseException as error:  # noqa: BLE001  catch_up or stop raises it
            ended.set_exception(error)

    def catch_up(self, newest):
        wait_until(lambda: self._ended.done() or set(newest) <= set(self.results()), describe=lambda: self.name)
        if self._ended.done():
            self.stop()

    def stop(self):
        ended, self._ended = self._ended, None
        if ended is not None:
            self.interrupt()
            ended.result(TIMEOUT_S)


class ProcessorService(Service):
    def prepare(self):
        self.processor = Processor(self.broker.client_config(), group=self.name, topics=[self.name], handle=self.handle)

    def handle(self, record, transaction):
        transaction.send(self.output, record.value())

    def serve(self):
        self.processor.run()

    def interrupt(self):
        self.processor.stop()


class SqlProcessorService(ProcessorService):
    """Its transactions hold only offsets."""

    def set_up(self):
        super().set_up()
        self.path = self.folder / "rows.db"
        self.query("PRAGMA journal_mode = WAL")
        self.query("CREATE TABLE seen (value TEXT)")

    def query(self, statement):
        with closing(sqlite3.connect(self.path, timeout=TIMEOUT_S)) as db:
            return [value for (value,) in db.execute(statement)]

    def prepare(self):
        options = {"group": self.name, "topics": [self.name], "database": f"sqlite:///{self.path}"}
        self.processor = Processor(self.broker.client_config(), handle=self.handle, **options)

    def handle(self, record, transaction):
        transaction.db.execute("INSERT INTO seen VALUES (?)", [record.value().decode()])

    def results(self):
        return self.query("SELECT value FROM seen")


class OutboxRelay(Service):
    keeps_input_because = "its input is in the database"

    def set_up(self):
        self.broker.create_topic(self.output, len(PARTITIONS))
        self.outbox = Outbox(f"sqlite:///{self.folder}/shop.db", name=self.name)
        self.outbox.create_tables()

    def feed(self, values):
        with closing(sqlite3.connect(self.folder / "shop.db", timeout=TIMEOUT_S)) as db, db:
            for value in values.values():
                self.outbox.send(db, self.output, value, key=value)

    def prepare(self):
        self.relay = self.outbox.relay(self.broker.client_config())

    def serve(self):
        self.relay.run()

    def interrupt(self):
        self.relay.stop()


class SyncBlocks(Service):
    def serve(self):
        while not self.is_stopping:
            with suppress(FatalError):  # The guide says to create new clients.
                self.serve_with_new_clients()

    def serve_with_new_clients(self):
        servers = self.broker.client_config()
        producer = Producer({**servers, "transactional.id": self.name, "metadata.recovery.strategy": "none"})
        producer.init_transactions()
        group = {"group.id": self.name, "auto.offset.reset": "earliest", "enable.auto.commit": False}
        with closing(Consumer(servers | group)) as consumer:
            consumer.subscribe([self.name])
            while not self.is_stopping:
                records = consumer.consume(100, timeout=0.1)
                try:
                    with transaction_sync(producer, consumer, records=records) as txn:
                        for record in records:
                            txn.send(self.output, record.value())
                except TransactionError as error:
                    if not error.retryable:
                        raise


class AsyncBlocks(SyncBlocks):
    def serve_with_new_clients(self):
        asyncio.run(self.loop())

    async def loop(self):
        servers = {"bootstrap_servers": self.servers}
        group = {"group_id": self.name, "auto_offset_reset": "earliest", "enable_auto_commit": False}
        async with (
            AIOKafkaProducer(**servers, transactional_id=self.name) as producer,
            AIOKafkaConsumer(self.name, **servers, **group, isolation_level="read_committed") as consumer,
        ):
            while not self.is_stopping:
                for records in (await consumer.getmany(timeout_ms=100)).values():
                    try:
                        async with transaction(producer, consumer, records=records) as txn:
                            for record in records:
                                await txn.send(self.output, record.value)
                    except TransactionError as error:
                        if not error.retryable:
                            raise


class HttpWorker(Program):
    def catch_up(self, newest):
        http = Http(self.broker.http_url)
        group = http.get(f"groups/{self.name}")
        offsets = [] if group.status == 404 else group.json["offsets"]
        committed = {each["partition"]: each["committed_offset"] for each in offsets}
        for partition in PARTITIONS:
            page = http.read(self.name, f"from={committed.get(partition, 'start')}", partition).json
            if page.get("code") == "offset-out-of-range":
                raise DataLossError(page["detail"])
            if page["records"] or partition not in committed:
                position = {"group": self.name, "topic": self.name, "partition": partition, "log_id": page["log_id"]}
                position |= {"offset": page["next_offset"], "expected_offset": committed.get(partition)}
                records = [{"topic": self.output, "value": each["value"]} for each in page["records"]]
                reply = http.run({"records": records, "offsets": [position]})
                assert reply.status < 300, reply


class TopicProjection(Service):
    """The journal's topic has one partition by default, so a quiet entity stands in for a quiet partition."""

    keeps_input_because = "the event journal creates its topic with unlimited retention"
    journals = None

    def set_up(self):
        self.broker.create_topic(self.output)
        self._opened = ExitStack()

    def open(self):
        self.journals = self.journals or self._opened.enter_context(Journals.open_sync(f"kafka://{self.servers}"))
        return self.journals

    def feed(self, values):
        for entity, value in values.items():
            self.open()[self.name, str(entity)].append([value])

    def prepare(self):
        self.projection = self.open().projection(self.name, self.name, self.handle)

    def handle(self, event, transaction):
        transaction.send(self.output, event.record.event)

    def serve(self):
        self.projection.run()

    def interrupt(self):
        self.projection.stop()

    def stop(self):
        with self._opened:
            self.journals = None
            super().stop()


class SqlProjection(TopicProjection):
    def set_up(self):
        super().set_up()
        self.view = SqliteView(self.folder / "view.db")

    def prepare(self):
        self.projection = self.view.projection(self.open(), self.name)

    def results(self):
        exists = self.view.path.exists() and self.view.query("SELECT 1 FROM sqlite_master WHERE name = 'seen'")
        return [value for (value,) in self.view.query("SELECT event FROM seen")] if exists else []


class StorageEngine(Program):
    """The owner of a WAL region. A region has one partition, so a quiet table stands in for a quiet partition."""

    keeps_input_because = "the WAL creates its topics with unlimited retention"
    region = None

    def set_up(self):
        self.rows = []
        self.flushed = {}
        self._opened = ExitStack()

    def start(self):
        if self.region is None:
            wal = self._opened.enter_context(Wal.open_sync(f"kafka://{self.servers}"))
            self.region = wal.open_region(1, create=True, flushed=lambda: self.flushed)

    def stop(self):
        self.region = None
        self._opened.close()

    def feed(self, values):
        self.start()
        self.region.write_batch({table: [value.encode()] for table, value in values.items()})

    def catch_up(self, newest):
        for entry in list(self.region.scan()):
            self.rows.append(entry.payload.decode())
            self.flushed[entry.table] = entry.sequence
            self.region.mark_deleted(entry.table, entry.sequence)

    def results(self):
        return self.rows


class Load(Program):
    """Loads a growing directory. Its topic has one partition, so a quiet folder stands in for a quiet partition."""

    keeps_input_because = "its input is files"

    def set_up(self):
        for partition in PARTITIONS:
            (self.folder / str(partition)).mkdir()

    def feed(self, values):
        for partition, value in values.items():
            (self.folder / str(partition) / f"{value}.jsonl").write_text(json.dumps({"value": value}))

    def catch_up(self, newest):
        assert main(["-b", self.servers, "pipeline", "load", str(self.folder), self.output]) == 0

    def results(self):
        return [json.loads(row)["value"] for row in super().results()]


class Sink(Program):
    """Calls the stream writer as Spark does. Each run first repeats the last batch, as Spark does after a crash."""

    keeps_input_because = "its input is the rows that Spark passes"

    def set_up(self):
        self.broker.create_topic(self.output, len(PARTITIONS))
        self.batches = []
        self.last_written = 0

    def feed(self, values):
        columns = {"value": pa.array(values.values(), pa.binary()), "partition": pa.array(list(values), pa.int32())}
        self.batches.append(pa.record_batch(columns))

    def catch_up(self, newest):
        for number in range(self.last_written, len(self.batches)):
            self.write(number)
            self.last_written = number

    def write(self, number):
        options = {"bootstrap": self.servers, "topic": self.output}
        write_micro_batch(self.batches[number], number, options, name=self.name, folder=self.folder)


class Export(Program):
    def __init__(self, export, broker, folder):
        super().__init__(broker, folder)
        self.export = export

    def catch_up(self, newest):
        self.export(SparkInProcess(), target=self.folder, topics=[self.name], bootstrap=self.servers)

    def results(self):
        is_delta = (self.folder / "_delta_log").exists()
        files = DeltaTable(self.folder).file_uris() if is_delta else self.folder.rglob("part-*.parquet")
        return [value.decode() for file in files for value in pq.read_table(file)["value"].to_pylist()]


PROGRAMS = {
    "http-worker": HttpWorker,
    "wal": StorageEngine,
    "load": Load,
    "sink": Sink,
    "delta-export": partial(Export, export_delta),
    "iceberg-export": partial(Export, export_iceberg),
    "parquet-export": partial(Export, export_parquet),
    "upsert": partial(Export, partial(export_delta, upsert=True)),
    # The services come last, because they work in the background while the jobs above run.
    "processor": ProcessorService,
    "sql-processor": SqlProcessorService,
    "outbox": OutboxRelay,
    "sync-blocks": SyncBlocks,
    "async-blocks": AsyncBlocks,
    "sql-projection": SqlProjection,
    "topic-projection": TopicProjection,
}
"""The programs that need no JVM. The others are in tests/pipeline/test_sink_idle_time.py."""
