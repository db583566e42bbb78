"""Each job as a user would run it, with a reader of its target that does not use Spark."""

import json
import sqlite3
from contextlib import closing
from functools import reduce
from unittest.mock import patch

from pyspark import StorageLevel

from exactlog import pipeline
from exactlog.client import IsolationLevel, NewRecord, TopicPartition
from exactlog.client.ports import LATEST
from exactlog.pipeline.capabilities import has_admission_control
from exactlog.pipeline.connection import TIMEOUT_PROPERTY, Connection
from tests.security.least_privilege import grant, properties
from tests.simulation.exports.tables import OwnedDelta, OwnedIceberg, OwnedParquet
from tests.simulation.sizes import drawn
from tests.simulation.spark.cluster import HANG_S, TASKS
from tests.simulation.spark.sources import Files, JournalStore, JournalTopics, Topics, with_client
from tests.support.waiting import async_wait_until, wait_until

_TOPIC = "target"
_LOOKUP = "customers"
_APP_ID = "search"
_WRITE_RIGHTS = ["write topic @", "read topic @", "write id exactlog-sink-*", "read group exactlog-sink-*"]
_MICRO_BATCH_ROWS = 80
_TABLES = {"delta": OwnedDelta, "iceberg": OwnedIceberg, "parquet": OwnedParquet}
_RANDOM = "reflect('java.util.UUID', 'randomUUID')"  # Spark's uuid() has a seed, so a rerun repeats its values.


class Job:
    """A job with its source and its target. `run(half)` runs it once, and `stored_ids()` reads the target.

    Attributes:
        resumes: whether a later run delivers the rows that the source has gained.
        accepts_loss: whether the next run continues after expired records.
        timeout_ms: how long the next run waits for a broker, or None for the default.
    """

    resumes = True

    def __init__(self, plan, cluster, brokers, folder):
        self.accepts_loss = False
        self.timeout_ms = None
        self._plan = plan
        self._cluster = cluster
        self._spark = cluster.spark
        self._source_broker, self._target_broker = brokers
        self._folder = folder
        self.checkpoint = folder / "checkpoint"
        self.source = self._new_source()
        if plan.restricted:
            grant(self._source_broker, ["read topic @"], "*")
            grant(self._target_broker, _WRITE_RIGHTS, _TOPIC)

    def expected_ids(self):
        return set(self.source.keys)

    def settle(self):
        """Wait until readers see everything that a successful run has committed."""

    def _new_source(self):
        # The loss of a cached block matters only if a task still has to read it.
        return Topics(self._source_broker, partitions=TASKS if self._plan.user_cache else 2)

    def _connection(self, broker):
        timeout = {} if self.timeout_ms is None else {TIMEOUT_PROPERTY: str(self.timeout_ms)}
        login = properties(broker, "alice") if self._plan.restricted else broker.client_config()
        return Connection.of(login | timeout)

    def _bytes_per_batch(self, module):
        """Draw the size of a micro-batch, unless the aborted records alone would fill dozens."""
        return drawn(None if self._plan.aborts else self._plan.seed, f"pipeline.{module}.BYTES_PER_BATCH_DEFAULT")

    def _read(self, reader, **selection):
        options = self._connection(self._source_broker).options()
        options |= {"valueSchema": "id BIGINT", "failOnDataLoss": not self.accepts_loss}
        options |= (
            {"subscribePattern": ".*", "startingOffsets": "earliest"} if self._plan.ported else {"minPartitions": 2}
        )
        if self._plan.one_writer and has_admission_control():
            options["maxRowsPerTrigger"] = _MICRO_BATCH_ROWS
        return reader.format("exactlog").load(**options, **selection)

    def _user_steps(self, records):
        plan = self._plan
        rows = records.selectExpr("id", f"{_RANDOM if plan.random_column else 'string(id)'} AS tag")
        if plan.user_shuffle:
            # A changing column moves rows between the tasks of a shuffle. Only Spark's comparison notices that, and it
            # does not cover a cache. Guarantees lists both exceptions, so such a job shuffles by a stable column.
            is_covered = self._cluster.compares_reruns and not plan.user_cache
            rows = rows.repartition(TASKS, "id") if plan.random_column and not is_covered else self._shuffled(rows)
        if plan.sorted_input:  # After `orderBy`, Spark would merge so few rows into one task.
            rows = rows.repartitionByRange(TASKS, "id").sortWithinPartitions("id")
        if plan.ties:
            rows = rows.selectExpr("*", "id div 50 AS day")
        return rows.persist(StorageLevel.DISK_ONLY) if plan.user_cache else rows

    def _shuffled(self, rows):
        return rows.repartition(TASKS) if self._plan.keyed else rows.repartition(TASKS, "tag")


class _IntoTopic(Job):
    def __init__(self, *arguments):
        super().__init__(*arguments)
        self._target_broker.create_topic(_TOPIC, TASKS + 1)  # A copy needs room for an added partition.

    def stored_ids(self):
        rows = [(each.partition, json.loads(each.value)["id"]) for each in self._target_broker.records(_TOPIC)]
        sequences = {}
        for partition, number in rows:
            sequences.setdefault((partition, self._sequence_of(number)), []).append(number)
        assert all(ids == sorted(ids) for ids in sequences.values()), "the rows of a partition are out of order"
        return [number for _, number in rows]

    def settle(self):
        latest = {TopicPartition(_TOPIC, number): LATEST for number in range(TASKS + 1)}

        async def has_no_open_transaction(client):
            stable = await client.list_offsets(latest, isolation=IsolationLevel.READ_COMMITTED)
            return stable == await client.list_offsets(latest)

        with_client(self._target_broker, lambda client: async_wait_until(lambda: has_no_open_transaction(client)))

    def _sequence_of(self, number):
        """Return a value that is equal for the rows whose order the job must keep."""
        plan = self._plan
        is_sorted = plan.sorted_input or (plan.ordered and not plan.ties)
        if plan.user_shuffle and not is_sorted:
            return number
        run = number % 2 if plan.overlap == "other" else None
        # Each of several micro-batches takes rows from all partitions, and is sorted by itself.
        return run if is_sorted and not plan.one_writer else (run, self.source.origin_of(number))

    def _sink_arguments(self):
        return {
            "bootstrap": self._connection(self._target_broker),
            "topic": _TOPIC,
            "txn_app_id": _APP_ID,
            "value_format": "json",
            "key_column": "tag" if self._plan.keyed else None,
            "order_by": ["day" if self._plan.ties else "id"] if self._plan.ordered else [],
        }

    def _plain(self, writer):
        options = self._connection(self._target_broker).options() | ({"keyColumn": "tag"} if self._plan.keyed else {})
        return writer.format("exactlog").options(**options, topic=_TOPIC, txnAppId=_APP_ID, valueFormat="json")


class Write(_IntoTopic):
    resumes = False

    def run(self, half):
        records = self._read(self._spark.read)
        self._write(self._user_steps(records if half is None else records.where(f"id % 2 = {half}")), half or 0)

    def _write(self, rows, version):
        pipeline.write_exactly_once(rows, **self._sink_arguments(), txn_version=version)


class PlainWrite(Write):
    def _write(self, rows, version):
        self._plain(rows.write).mode("append").save(txnVersion=version)


class Sink(_IntoTopic):
    def run(self, half):
        writer = self._with_sink(self._user_steps(self._stream()).writeStream)
        self._finish(writer.option("checkpointLocation", str(self.checkpoint)))

    def _finish(self, writer):
        if has_admission_control():
            writer.trigger(availableNow=True).start().awaitTermination()
            return
        query = writer.start()  # Before Spark 4.2, availableNow would end after a replayed micro-batch.
        try:
            query.processAllAvailable()
        finally:
            query.stop()

    def _stream(self):
        return self._read(self._spark.readStream)

    def _with_sink(self, writer):
        return writer.foreachBatch(pipeline.exactly_once_sink(**self._sink_arguments()))


class PlainStream(Sink):
    def _with_sink(self, writer):
        return self._plain(writer)


class EditedSink(Sink):
    """A union of sources. `query` has the topics of each, and `edits.py` changes it between the runs."""

    query = ()

    def _new_source(self):
        return Topics(self._source_broker, partitions=0)

    def _stream(self):
        sources = [self._read(self._spark.readStream, topics=",".join(sorted(topics))) for topics in self.query]
        return reduce(lambda rows, more: rows.union(more), sources)

    def _sequence_of(self, number):
        """Check no order, because a moved topic is repeated."""
        return number


class EditedPlainStream(EditedSink, PlainStream):
    pass


class PatternSink(Sink):
    """A union of sources on one pattern, each of which keeps its own share of the rows.

    Attributes:
        is_growing: returns whether `patterns.py` will change the topics again in this run.
    """

    source_count = 3
    is_growing = bool

    def _stream(self):
        def share(place):
            rows = self._read(self._spark.readStream, subscribePattern=".*", startingOffsets="earliest")
            return rows.where(f"id % {self.source_count} = {place}")

        return reduce(lambda rows, more: rows.union(more), map(share, range(self.source_count)))

    def _finish(self, writer):
        query = writer.start()  # With availableNow, each source would poll only once.
        try:
            wait_until(lambda: not (query.isActive and self.is_growing()), timeout_s=HANG_S)
            query.processAllAvailable()
        finally:
            query.stop()

    def _sequence_of(self, number):
        return self.source.origin_of(number), number % self.source_count


class PatternPlainStream(PatternSink, PlainStream):
    pass


class LookupSum(Sink):
    """Sums the ids for each city. The last digit of an id is its customer, whose city is in a lookup topic."""

    def add_customer(self, customer, city):
        record = NewRecord(json.dumps({"customer": customer, "city": city}).encode(), str(customer).encode())
        with_client(self._source_broker, lambda client: client.produce(_LOOKUP, [record]))

    def stored_totals(self):
        """Return the committed totals of each city, oldest first."""
        totals = {}
        for row in (json.loads(each.value) for each in self._target_broker.records(_TOPIC)):
            totals.setdefault(row["city"], []).append(row["total"])
        return totals

    def _new_source(self):
        self._source_broker.create_topic(_LOOKUP, 1, {"cleanup.policy": "compact"})
        return super()._new_source()

    def _stream(self):
        return self._read(self._spark.readStream, topics="first")

    def _user_steps(self, records):
        reader = self._spark.read.format("exactlog").options(**self._connection(self._source_broker).options())
        cities = reader.load(subscribe=_LOOKUP, valueSchema="customer BIGINT, city STRING").select("customer", "city")
        joined = records.selectExpr("id", "id % 10 AS customer").join(cities, "customer", "left")
        return joined.fillna({"city": "unknown"}).groupBy("city").sum("id").toDF("city", "total")

    def _with_sink(self, writer):
        sink = pipeline.exactly_once_sink(**self._sink_arguments() | {"key_column": "city"})
        return writer.outputMode("update").foreachBatch(sink)


class Copy(_IntoTopic):
    def run(self, half):
        pipeline.copy_topics(
            self._spark,
            bootstrap=self._connection(self._source_broker),
            to=self._connection(self._target_broker),
            target_topic=_TOPIC,
            txn_app_id=_APP_ID,
            checkpoint=str(self.checkpoint),
            fail_on_data_loss=not self.accepts_loss,
            bytes_per_batch=self._bytes_per_batch("jobs.topic_copy"),
        )

    def _new_source(self):
        return Topics(self._source_broker, partitions=TASKS, has_aborts=self._plan.aborts)


class Load(_IntoTopic):
    def run(self, half):
        target = self._connection(self._target_broker)
        pipeline.load_files(self._spark, self.source.folder, bootstrap=target, topic=_TOPIC)

    def _new_source(self):
        return Files(self._folder / "files")


class Export(Job):
    _id_column = "id"

    @property
    def _table(self):
        return _TABLES[self._plan.table_format](self._folder / "table")

    def run(self, half, **arguments):
        self._table.run(
            self._spark,
            bootstrap=self._connection(self._source_broker),
            target=self._table.address,
            schema="id BIGINT",
            flatten=True,
            accept_loss=self.accepts_loss,
            **arguments,
        )

    def stored_ids(self):
        return [row[self._id_column] for row in self._table.rows().to_pylist()] if self._table.exists() else []


class Transform(Export):
    def run(self, half):
        super().run(half, transform=self._user_steps)


class Upsert(Export):
    def run(self, half):
        super().run(half, upsert=True)

    def expected_ids(self):
        latest = {key: number for number, key in self.source.keys.items()}
        return set(latest.values())


class Replicate(Job):
    def run(self, half):
        source, store = self._connection(self._source_broker), f"sqlite:{self._folder / 'store.db'}"
        settings = pipeline.ReplicationSettings(bytes_per_batch=self._bytes_per_batch("event_journal.driver"))
        # SQLite stands in for a database server here. Its single task would hide a partition that was split.
        with patch("exactlog.pipeline.event_journal.driver._has_one_writer", return_value=False):
            pipeline.replicate_journals(
                self._spark, bootstrap=source, store=store, checkpoint=str(self.checkpoint), settings=settings
            )

    def stored_ids(self):
        with closing(sqlite3.connect(self._folder / "store.db")) as store:
            return [number for (number,) in store.execute("SELECT seq_nr FROM journal")]

    def _new_source(self):
        return JournalTopics(self._source_broker, partitions=TASKS, has_aborts=self._plan.aborts)


class JournalExport(Export):
    _id_column = "seq_nr"

    def run(self, half):
        store, kind = f"sqlite:{self.source.path}", self._plan.table_format
        pipeline.export_journals(self._spark, store=store, target=self._table.address, kind=kind, share_count=2)

    def _new_source(self):
        return JournalStore(self._source_broker, self._folder / "store.db")


JOB_CLASSES = {
    "write": Write,
    "sink": Sink,
    "plain": PlainWrite,
    "plain-stream": PlainStream,
    "copy": Copy,
    "load": Load,
    "export": Export,
    "transform": Transform,
    "upsert": Upsert,
    "replicate": Replicate,
    "journal-export": JournalExport,
    "edited-sink": EditedSink,
    "edited-plain": EditedPlainStream,
    "pattern-sink": PatternSink,
    "pattern-plain": PatternPlainStream,
    "lookup-sum": LookupSum,
}
