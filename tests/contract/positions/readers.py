"""Everything that remembers a position, behind one interface. Each call starts again from the stored position.

A value is a letter and a number, such as `v3`. The number is its sequence number where the reader needs one.
"""

import asyncio
import json
import sqlite3
from contextlib import closing, suppress
from functools import partial

import pyarrow.parquet as pq
from deltalake import DeltaTable

from exactlog.client import NewRecord, TopicPartition, connect
from exactlog.client.ports import LATEST
from exactlog.core.journal.event_journal_format import encode_action
from exactlog.core.journal.keys import JournalKey
from exactlog.core.journal.new_actions import NewEvent, new_append
from exactlog.core.journal.payload import TextPayload
from exactlog.core.wal.log_entry_format import LogKey
from exactlog.eos import Processor
from exactlog.errors import DataLossError, LogChangedError, StoreMismatch
from exactlog.journal import Journals
from exactlog.journal.replication.replicator import Replicator, ReplicatorSettings
from exactlog.journal.stores.store_url import journal_store
from exactlog.node.clock import SystemClock
from exactlog.pipeline import export_delta, export_iceberg, export_journals, export_parquet
from exactlog.pipeline.read.stream_reader import UnlimitedStreamReader
from exactlog.pipeline.write.checkpoint_files import local_checkpoint
from exactlog.pipeline.write.target_positions import TargetPositions
from exactlog.pipeline.write.write_options import parse_write_options
from exactlog.wal import Wal
from tests.contract.positions.logs import settled
from tests.http.support import Http
from tests.support.spark_in_process import SparkInProcess
from tests.support.spark_schemas import schema_of
from tests.support.stored_bytes import encode_log_key, encode_log_value
from tests.support.stream_queries import StreamQuery, through_json
from tests.unit.journal.projections.views import SqliteView


class Reader:
    """A reader of a topic whose records have their value as their key."""

    def __init__(self, log, name):
        self.log = log
        self.topic = name
        self.state = log.root / name
        self.error = None  # of the last attempt

    def record(self, value):
        return NewRecord(value.encode(), value.encode())

    def tombstones(self, value):
        return [NewRecord(None, value.encode())]

    def attempt(self):
        """Resume, and return the values or the kind of error."""
        try:
            return self.resume()
        except (LogChangedError, DataLossError) as error:
            self.error = error
            return LogChangedError if isinstance(error, LogChangedError) else DataLossError

    def resume(self, *, accepts_loss=False):
        """Read up to the end, and return all values that have been read so far. A writer returns None."""
        raise NotImplementedError


def source_options(log, source):
    return {"path": str(log.data_dir)} if source == "path" else {"bootstrap": log.broker.bootstrap_servers}


class Stream(Reader):
    def __init__(self, log, name, source):
        super().__init__(log, name)
        self.query = StreamQuery(("value",), topics=name, **source_options(log, source))

    def resume(self, *, accepts_loss=False):
        self.query.restart(failOnDataLoss=not accepts_loss)
        try:
            while self.query.run_batch():
                pass
        finally:
            self.query.reader.stop()
        return [value.decode() for (value,) in self.query.rows if value]


class StreamBeforeSpark42(Reader):
    """Spark 4.0 and 4.1 plan the end of a batch without its start, and store it before the batch is checked."""

    def __init__(self, log, name):
        super().__init__(log, name)
        self.committed = self.planned = None
        self.values = []

    def resume(self, *, accepts_loss=False):
        options = {"topics": self.topic, "failOnDataLoss": str(not accepts_loss), **source_options(self.log, "broker")}
        reader = UnlimitedStreamReader(schema_of("value"), options)
        try:
            for _ in range(2):  # a planned batch, and a new one
                start = self.committed or through_json(reader.initialOffset())
                self.planned = self.planned or through_json(reader.latestOffset())
                batches = [batch for task in reader.partitions(start, self.planned) for batch in reader.read(task)]
                self.values += [value.decode() for batch in batches for value in batch["value"].to_pylist() if value]
                self.committed, self.planned = self.planned, None
        finally:
            reader.stop()
        return list(self.values)


class Export(Reader):
    def __init__(self, log, name, export, source, **arguments):
        super().__init__(log, name)
        self.export = partial(export, target=self.state, topics=[name], **source_options(log, source), **arguments)

    def resume(self, *, accepts_loss=False):
        self.report = self.export(SparkInProcess(), accept_loss=accepts_loss)
        if (self.state / "_delta_log").exists():
            files = DeltaTable(self.state).file_uris()
        else:
            files = self.state.rglob("part-*.parquet")
        values = [value for file in files for value in pq.read_table(file)["value"].to_pylist() if value]
        return sorted((value.decode() for value in values), key=lambda value: (value[0], int(value[1:])))


class Sink(Reader):
    """Writes one batch for each call, as the sink does: the rows and their record in one transaction."""

    def __init__(self, log, name):
        super().__init__(log, name)
        self.batch = 0
        self.txn_app_id = name

    def resume(self, *, accepts_loss=False):
        self.txn_app_id += "-new" * accepts_loss
        named = {"topic": self.topic, "txnAppId": self.txn_app_id, **source_options(self.log, "broker")}
        options = parse_write_options(named, is_stream=True)
        target = TargetPositions(local_checkpoint(str(self.state)), options)

        async def write(client):
            async with client.transactional_producer(options.group_id) as producer:
                await producer.begin()
                await producer.produce(self.topic, [self.record("row")], partition=0)
                await producer.send_offsets(options.group_id, {TopicPartition(self.topic, 0): self.batch + 1})
                await producer.commit()
            await settled(client, [self.topic])

        target.check()
        self.log.run(write)
        target.record()
        self.batch += 1


class JournalReader(Reader):
    """A reader of a topic whose values are the events of one journal."""

    def record(self, value):
        append = new_append([NewEvent(TextPayload(value))], last_seq_nr=int(value[1:]) - 1)
        return encode_action(JournalKey(self.topic, "entity"), append, timestamp_ms=SystemClock().now_ms())

    def tombstones(self, value):
        return []


class JournalStore(JournalReader):
    """A store that a replicator fills."""

    def resume(self, *, accepts_loss=False):
        if accepts_loss:
            self.accept()
        return self.log.run(self.replicate)

    @property
    def url(self):
        return f"sqlite:///{self.state}.db"

    def accept(self):
        if isinstance(self.error, StoreMismatch):
            self.state = self.state.with_name(f"{self.topic}-new")
        else:
            with Journals.open_sync(self.log.url, store=self.url) as journals:
                journals.accept_log(self.topic)

    async def replicate(self, client):
        partition, key = TopicPartition(self.topic, 0), JournalKey(self.topic, "entity")
        end = (await client.list_offsets({partition: LATEST}))[partition].offset
        async with journal_store(self.url) as store, asyncio.timeout(60):
            settings = ReplicatorSettings(linger_ms=0)
            replicator = Replicator(
                lambda: connect(self.log.url), store, SystemClock(), topic_prefixes=[self.topic], settings=settings
            )
            running = asyncio.create_task(replicator.run())
            try:
                while end and getattr(await store.pointer(partition), "offset", -1) != end - 1:
                    for error in replicator.failures.values():
                        raise error
                    await asyncio.sleep(0.005)
            finally:
                running.cancel()
                with suppress(asyncio.CancelledError):
                    await running
        async with Journals.open(self.log.url, store=self.url) as journals:
            return [record.event async for record in journals[key.topic, key.id].read_replicated()]


class JournalReads(JournalStore):
    """Reads, which merge a lagging store with the log."""

    def resume(self, *, accepts_loss=False):
        if accepts_loss:
            self.accept()
        with Journals.open_sync(self.log.url, store=self.url) as journals:
            events = [record.event for record in journals[self.topic, "entity"].read()]
        self.log.run(self.replicate)
        return events


class JournalExport(JournalStore):
    """An export of a store. A store that does not match the log is replaced, so the export must notice that itself."""

    def __init__(self, log, name):
        super().__init__(log, name)
        self.target = self.state

    def resume(self, *, accepts_loss=False):
        if accepts_loss and isinstance(self.error, LogChangedError):
            self.target = self.target.with_suffix(".new")
        try:
            super().resume(accepts_loss=accepts_loss)
        except StoreMismatch as error:
            self.error = error
            super().resume(accepts_loss=True)
        self.report = export_journals(SparkInProcess(), store=self.url, target=self.target, share_count=1)
        rows = [row for file in DeltaTable(self.target).file_uris() for row in pq.read_table(file).to_pylist()]
        return [row["payload_txt"] for row in sorted(rows, key=lambda row: row["seq_nr"])]


class Subscription(JournalReader):
    def __init__(self, log, name):
        super().__init__(log, name)
        self.start = {}
        self.values = []

    def resume(self, *, accepts_loss=False):
        with Journals.open_sync(self.log.url) as journals:
            journals.accept_log(self.topic)  # This store is new, so it is not what notices the change.
            try:
                events = list(journals.subscribe(self.topic, follow=False, **self.start))
            except (DataLossError, LogChangedError) as error:
                if not accepts_loss:
                    raise
                offset = int(error.hint.rpartition("from_position=")[2])
                events = list(journals.subscribe(self.topic, offset, follow=False))
        self.start = {"after": events[-1].cursor} if events else self.start
        self.values += [event.record.event for event in events]
        return list(self.values)


class SqlProjection(JournalReader):
    def resume(self, *, accepts_loss=False):
        view = SqliteView(f"{self.state}.db")
        view.name = self.topic
        with Journals.open_sync(self.log.url) as journals:
            journals.accept_log(self.topic)  # This store is new, so it is not what notices the change.
            view.projection(journals, self.topic).run(follow=False, accept_loss=accepts_loss)
        return [value for (value,) in view.query("SELECT event FROM seen ORDER BY rowid")]


class TopicProjection(JournalReader):
    """A projection whose positions and output are in the log, so that a restore rolls them back too."""

    def __init__(self, log, name):
        super().__init__(log, name)
        self.output = f"{name}-output"
        log.create([self.output])

    def resume(self, *, accepts_loss=False):
        def handle(event, transaction):
            transaction.send(self.output, event.record.event)

        with Journals.open_sync(self.log.url) as journals:
            journals.accept_log(self.topic)
            journals.projection(self.topic, self.topic, handle).run(follow=False, accept_loss=accepts_loss)
        return self.log.values(self.output)


class Region(Reader):
    """A storage engine that replays its WAL, flushes the entries and marks them. It stores no sequences."""

    def __init__(self, log, _name):
        super().__init__(log, "wal_data_1")
        log.create(["wal_meta_1"])
        self.flushed = {}

    def record(self, value):
        return NewRecord(encode_log_value(value.encode()), encode_log_key(LogKey(1, 3, int(value[1:]))))

    def tombstones(self, value):
        return []

    def resume(self, *, accepts_loss=False):
        with Wal.open_sync(self.log.url) as wal:
            region = wal.open_region(1, create=True, accept_loss=accepts_loss, flushed={})
            entries = {entry.sequence: entry.payload.decode() for entry in region.scan()}
            if entries:
                region.mark_deleted(3, max(entries), durable=True)
        self.flushed |= entries
        return list(self.flushed.values())


_PROBLEMS = {"log-changed": LogChangedError, "data-loss": DataLossError, "offset-out-of-range": DataLossError}


class EventStream(Reader):
    def __init__(self, log, name):
        super().__init__(log, name)
        self.last_id = None
        self.values = []

    def resume(self, *, accepts_loss=False):
        return self.follow("", {} if self.last_id is None else {"Last-Event-ID": self.last_id}, accepts_loss)

    def follow(self, query, headers, accepts_loss):
        http, path = Http(self.log.broker.http_url), f"topics/{self.topic}/partitions/0/stream{query}"
        records = http.read(self.topic).json["records"]
        last_offset = records[-1]["offset"] if records else -1
        with http.open("GET", path, headers=headers) as response:
            if response.status != 200:
                problem = json.loads(response.read())
                if not accepts_loss:
                    raise _PROBLEMS[problem["code"]](problem["detail"])
                offset = problem.get("oldest_offset") or problem["hint"].partition("from=")[2].split()[0]
                return self.follow(f"?from={offset}", {}, False)
            while True:
                event = dict(line.decode().rstrip().split(": ", 1) for line in iter(response.readline, b"\n"))
                self.last_id = event["id"]
                self.values += filter(None, [json.loads(event.get("data", "{}")).get("value")])
                if int(self.last_id.partition("@")[0]) >= last_offset:
                    return list(self.values)


class TopicCursor(Reader):
    def __init__(self, log, name):
        super().__init__(log, name)
        self.cursor = ""
        self.values = []

    def resume(self, *, accepts_loss=False):
        http = Http(self.log.broker.http_url)
        reply = http.get(f"topics/{self.topic}/records?order=oldest&cursor={'' if accepts_loss else self.cursor}")
        if reply.status != 200:
            raise _PROBLEMS[reply.json["code"]](reply.json["detail"])
        self.cursor = reply.json["tail_cursor"]
        self.values += [each["value"] for each in reply.json["records"] if each["value"]]
        return list(self.values)


class Receipts(Reader):
    """Sends one more request for each call, and retries all earlier ones."""

    def __init__(self, log, name):
        super().__init__(log, name)
        self.keys = []

    def resume(self, *, accepts_loss=False):
        http = Http(self.log.broker.http_url)
        self.keys = [f"new-{key}" for key in self.keys] if accepts_loss else self.keys
        for key in (keys := [*self.keys, f"request-{len(self.keys)}"]):
            reply = http.run({"records": [{"topic": self.topic, "key": key, "value": key}]}, key)
            if reply.status >= 400:
                raise _PROBLEMS[reply.json["code"]](reply.json["detail"])
            stored = http.read(self.topic, f"from={reply.json['records'][0]['offset']}&limit=1")
            assert stored.json.get("code") == "offset-out-of-range" or stored.json["records"][0]["value"] == key
            assert http.values(self.topic).count(key) <= 1
        self.keys = keys


class Processing(Reader):
    def __init__(self, log, name):
        super().__init__(log, name)
        self.output = f"{name}-output"
        self.database = None
        log.create([self.output])

    def handle(self, record, transaction):
        transaction.send(self.output, record.value())

    def resume(self, *, accepts_loss=False):
        config = self.log.broker.client_config() | {"log_level": 0, "fetch.wait.max.ms": 10}
        processor = Processor(config, group=self.topic, topics=[self.topic], handle=self.handle, database=self.database)
        processor.run(follow=False, accept_loss=accepts_loss)
        self.log.run(lambda client: settled(client, [self.output]))
        return self.log.values(self.output)


class SqlProcessing(Processing):
    def __init__(self, log, name):
        super().__init__(log, name)
        self.database = f"sqlite:///{self.state}"
        with closing(sqlite3.connect(self.state)) as db:
            db.execute("CREATE TABLE seen (value TEXT)")

    def handle(self, record, transaction):
        if record.value():
            transaction.db.execute("INSERT INTO seen VALUES (?)", [record.value().decode()])

    def resume(self, *, accepts_loss=False):
        super().resume(accepts_loss=accepts_loss)
        with closing(sqlite3.connect(self.state)) as db:
            return [value for (value,) in db.execute("SELECT value FROM seen ORDER BY rowid")]


READERS = {
    "stream-from-path": lambda log, name: Stream(log, name, "path"),
    "stream-from-broker": lambda log, name: Stream(log, name, "broker"),
    "stream-before-spark-4.2": StreamBeforeSpark42,
    "delta-export": lambda log, name: Export(log, name, export_delta, "broker"),
    "iceberg-export": lambda log, name: Export(log, name, export_iceberg, "broker"),
    "parquet-export": lambda log, name: Export(log, name, export_parquet, "path"),
    "upsert": lambda log, name: Export(log, name, export_delta, "path", upsert=True),
    "sink": Sink,
    "journal-store": JournalStore,
    "journal-reads": JournalReads,
    "journal-export": JournalExport,
    "subscription": Subscription,
    "sql-projection": SqlProjection,
    "topic-projection": TopicProjection,
    "processor": Processing,
    "sql-processor": SqlProcessing,
    "wal": Region,
    "event-stream": EventStream,
    "topic-cursor": TopicCursor,
    "receipts": Receipts,
}
