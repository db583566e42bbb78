"""The libraries and jobs of docs/reference/acls.md that need no JVM, behind one interface.

A job has made some progress before it is tested, and running it again repeats nothing. Where it has a check, its
resources give that check something to find, so that a skipped check differs from one that has run.
"""

import json
import re
import sqlite3
from contextlib import ExitStack, closing, contextmanager
from operator import methodcaller
from tempfile import TemporaryDirectory
from unittest.mock import patch
from uuid import NAMESPACE_URL, uuid5

import pyarrow as pa
import pyarrow.parquet as pq
from confluent_kafka import Consumer, KafkaException, Producer
from eventsourcing.application import Application
from eventsourcing.domain import Aggregate

from exactlog.cli.main import main
from exactlog.client import ClientSettings, NewRecord
from exactlog.eos import Processor, transaction_sync
from exactlog.eos.errors import code_of, naming_permission
from exactlog.errors import ExactlogError
from exactlog.journal import Journals
from exactlog.pipeline import Connection, export_parquet, export_topics
from exactlog.testing import Broker
from exactlog.wal import Wal
from tests.http.support import with_client
from tests.security.least_privilege import is_named, new_name, properties
from tests.support.micro_batches import write_micro_batch
from tests.support.spark_in_process import SparkInProcess
from tests.support.stream_queries import QueryBeforeSpark42, StreamQuery
from tests.support.waiting import TIMEOUT_S, wait_until

READ = "read topic @"
WRITE = "write topic @"
SETTINGS = "describe-configs topic @"
WRITE_OUTPUT = "write topic @-out"


class Job(ExitStack):
    """Work on the resources whose names start with `name`, for which `@` stands.

    Attributes:
        row: the start of its row in the manual's table.
        released: the rights that the manual of 1.0.0rc2 listed.
        added: the rights that the manual has added since.
        expected: the result of `data` after an administrator's run.
        expected_with_released: that result for a user with the released rights, if it is another one.
        unguarded: the rights of checks that stop an administrator. Without one, the job warns and does its work.
    """

    added = ()
    expected_with_released = None
    unguarded = ()

    def __init__(self, broker, parent, messages):
        super().__init__()
        self.broker = broker
        self.messages = messages
        self.name = new_name()
        self.output = f"{self.name}-out"
        self.folder = parent / self.name
        self.folder.mkdir()
        self.user = "admin"

    @classmethod
    def rights(cls):
        return [*cls.released, *cls.added]

    @property
    def login(self):
        return properties(self.broker, self.user)

    @contextmanager
    def as_admin(self):
        with patch.object(self, "user", "admin"):
            yield

    def command(self, line):
        """Run a command, and return its standard output."""
        main([*(f"-X{key}={value}" for key, value in self.login.items()), *line.replace("@", self.name).split()])
        return self.messages.read_output()

    def values(self, topic):
        return [record.value.decode() for record in self.broker.records(topic)]

    def query(self, statement):
        with closing(sqlite3.connect(self.folder / "rows.db", timeout=TIMEOUT_S)) as db:
            return [value for (value,) in db.execute(statement)]

    @property
    def database(self):
        return f"sqlite:///{self.folder}/rows.db"

    def is_named(self, right, text):
        return is_named(text, right, self.name)


class Reader(Job):
    """It has handled the input `old`, and `new` is waiting."""

    expected = ("old", "new")

    def prepare(self):
        self.broker.create_topic(self.name)
        self.broker.create_topic(self.output)
        self.set_up()
        self.feed("old")
        self.run()
        self.feed("new")

    def set_up(self):
        """Create the other resources."""

    def feed(self, value):
        self.broker.produce(self.name, value)

    def data(self):
        return self.values(self.output)


# --- the event journal and the WAL ------------------------------------------------------------------------------------


class JournalRead(Reader):
    row = "Read an event journal"
    released = (READ,)
    added = (SETTINGS,)

    def journals(self, **options):
        settings = ClientSettings(properties=self.login)
        return Journals.open_sync(self.broker.bootstrap_servers, client_settings=settings, **options)

    def events(self, topic=None):
        with self.journals() as journals:
            return [record.event for record in journals[topic or self.name, "ann"].read()]

    def feed(self, value):
        with self.journals() as journals:
            journals[self.name, "ann"].append([value])

    def run(self):
        self.read = self.events()

    def data(self):
        return self.read


class JournalAppend(JournalRead):
    row = "Append to, delete from or purge"
    released = (READ, WRITE)

    def prepare(self):
        self.broker.create_topic(self.name)
        self.feed("old")

    def run(self):
        with self.journals() as journals:
            if len(list(journals[self.name, "ann"].read())) == 1:
                self.change(journals, journals[self.name, "ann"])

    def change(self, journals, journal):
        journal.append(["new"])

    def data(self):
        return self.events()


class JournalTransaction(JournalAppend):
    row = "Run event journal transactions"
    released = (READ, WRITE, "write id exactlog-journals-*")

    def change(self, journals, journal):
        with journals.transaction() as transaction:
            transaction.append(journal, ["new"])
            transaction.append(journals[self.name, "ben"], ["new"])


class Erasure(JournalAppend):
    row = "Erase an event journal"
    released = (READ, WRITE, "delete topic @")
    expected = ()

    def run(self):
        with self.journals() as journals:
            journals[self.name, "ann"].erase()

    def data(self):
        return ["old" for record in self.broker.records(self.name) if b"old" in (record.value or b"")]


class JournalCopy(JournalAppend):
    """A failed copy leaves its target, so each run has a new one."""

    row = "`journal copy`"
    released = (READ, *(f"{each} topic @-out*" for each in ("read", "write", "create", "alter-configs")))
    expected = ("old", "4000000")
    expected_with_released = ("old",)

    def prepare(self):
        super().prepare()
        self.command("topic alter @ -c segment.bytes=4000000")

    def run(self):
        self.output += "x"
        with self.journals() as journals:
            journals.copy(self.name, self.output)

    def data(self):
        return [*self.events(self.output), *re.findall("4000000", self.command(f"topic describe {self.output}"))]


class Account(Aggregate):
    def __init__(self, name):
        self.name = name

    @staticmethod
    def create_id(name):
        return uuid5(NAMESPACE_URL, name)


class EventSourcing(JournalTransaction):
    def application(self):
        env = {f"EXACTLOG_CLIENT_{key.upper().replace('.', '_')}": value for key, value in self.login.items()}
        env |= {"PERSISTENCE_MODULE": "exactlog.journal.eventsourcing", "EXACTLOG_REPLICATE": "n"}
        env |= {"EXACTLOG_URL": f"kafka://{self.broker.bootstrap_servers}", "EXACTLOG_TOPIC": self.name}
        return closing(Application(env))

    def feed(self, value):
        with self.application() as application:
            if Account.create_id(value) not in application.repository:
                application.save(Account(value), Aggregate())

    def run(self):
        self.feed("new")

    def data(self):
        with self.application() as application:
            return [each for each in self.expected if Account.create_id(each) in application.repository]


class Replication(JournalRead):
    row = "Replicate an event journal"
    released = (READ, "read group replicator-*")
    added = ()
    expected = (1, 2)

    def run(self):
        def has_ended():
            is_denied = any("the user needs" in line for line in self.messages.lines)
            return is_denied or self.query('SELECT "offset" + 1 FROM pointer2') == [end]

        end = len(self.broker.records(self.name))
        with self.journals(store=self.database, replicate=[self.name]):
            wait_until(has_ended)

    def data(self):
        return self.query("SELECT seq_nr FROM journal ORDER BY seq_nr")


class JournalLag(Replication):
    row = "`journal lag`"
    released = ("describe topic @",)
    expected = (1,)

    def prepare(self):
        self.feed("old")
        super().run()
        self.feed("new")

    def run(self):
        self.printed = self.command(f"journal lag --store {self.database} -o jsonl")

    def data(self):
        return [json.loads(line)["offset_lag"] for line in self.printed.splitlines()]


class SqlProjection(JournalRead):
    """Its handler reads a journal, and must not set an event aside if that is denied."""

    row = "Run a projection into a database"
    released = (READ, "read group projection-@*", "read topic @-prices")
    added = (SETTINGS,)

    def set_up(self):
        self.query("CREATE TABLE seen (value TEXT)")

    def write(self, value, db):
        db.execute("INSERT INTO seen VALUES (?)", [value])

    def projection(self, journals):
        def handle(event, target):
            list(journals[f"{self.name}-prices", "lamp"].read())
            self.write(event.record.event, target)

        options = {"database": self.database, "attempts": 1, "on_error": "set_aside"}
        return journals.projection(self.name, self.name, handle, **options)

    def run(self):
        with self.journals() as journals:
            self.projection(journals).run(follow=False)

    def data(self):
        return self.query("SELECT value FROM seen")


class TopicProjection(SqlProjection):
    row = "Run a projection into topics"
    released = (
        *SqlProjection.released,
        *(WRITE_OUTPUT, "read topic __projection-@", "write topic __projection-@", "write id projection-@-*"),
    )
    added = (SETTINGS, "describe-configs topic __projection-@")
    database = None
    data = Reader.data

    def write(self, value, transaction):
        transaction.send(self.output, value)


class ProjectionOnExpiringTopic(TopicProjection):
    expected = ("old",)
    expected_with_released = ("old", "new")
    unguarded = ("describe-configs topic __projection-@",)

    def prepare(self):
        super().prepare()
        self.command("topic alter __projection-@ -c cleanup.policy=delete")


class WalOwner(Job):
    row = "Write a WAL region"
    released = ("read topic @_*", "write topic @_*", "delete topic @_*", "write id @_wal_1")
    added = ("describe-configs topic @_*",)
    expected = (b"new",)

    def wal(self):
        settings = ClientSettings(properties=self.login)
        return Wal.open_sync(self.broker.bootstrap_servers, namespace=self.name, settings=settings)

    def prepare(self):
        for kind in ("data", "meta"):
            self.broker.create_topic(f"{self.name}_{kind}_1")
        with self.wal() as wal:
            wal.open_region(1).write(1, [b"old"])

    def run(self):
        with self.wal() as wal:
            region = wal.open_region(1, create=True)
            if b"new" not in [entry.payload for entry in region.scan()]:
                region.write(1, [b"new"])
            region.mark_deleted(1, 1, durable=True)
            region.clean()

    def data(self):
        with self.wal() as wal:
            return [entry.payload for entry in wal.open_region(1, read_only=True).scan()]


# --- groups -----------------------------------------------------------------------------------------------------------


class Consume(Reader):
    row = "`consume`"
    released = (READ, "read group @")
    printed = ""

    def run(self):
        self.printed += self.command("consume @ --group @ -o raw")

    def data(self):
        """Count `new` once, because the command prints a record again after a denied commit."""
        return self.printed.replace("new\nnew", "new").split()


class Processing(Reader):
    row = "Run a `Processor`"
    released = (READ, WRITE_OUTPUT, "write topic @-failed", "read group @", "write id @-*")
    added = ("describe-configs topic @-failed",)
    database = None

    def set_up(self):
        self.broker.create_topic(f"{self.name}-failed")

    def handle(self, record, transaction):
        transaction.send(self.output, record.value())

    def processor(self):
        config = self.login | {"log_level": 0, "topic.metadata.refresh.interval.ms": 1000, "fetch.wait.max.ms": 20}
        options = {"dead_letter_topic": f"{self.name}-failed", "retries": 0, "database": self.database}
        return Processor(config, group=self.name, name="only", topics=[self.name], handle=self.handle, **options)

    def run(self):
        self.processor().run(follow=False)

    def is_named(self, right, text):
        """confluent-kafka reports only the kind of the resource."""
        operation, kind, _ = right.replace(" id ", " transactional ").split()
        return f"{operation} on the {kind}" in text or f"describe on the {kind}" in text


class SqlProcessing(Processing):
    added = (*Processing.added, "describe-configs topic @-out")
    database = Job.database


class TransactionBlock(Processing):
    row = "Run transactions"
    released = (READ, WRITE_OUTPUT, "read group @", "write id @")
    added = ()

    def run(self):
        config = self.login | {"log_level": 0, "topic.metadata.refresh.interval.ms": 1000}
        group = {"group.id": self.name, "auto.offset.reset": "earliest", "enable.auto.commit": False}
        with closing(Consumer(config | group | {"fetch.wait.max.ms": 20, "enable.partition.eof": True})) as consumer:
            try:
                self.copy(Producer(config | {"transactional.id": self.name}), consumer)
            except KafkaException as error:  # from the program's own calls, outside the block
                self.messages.lines.append(naming_permission(str(error), code_of(error.args[0].code())))

    def copy(self, producer, consumer):
        producer.init_transactions(TIMEOUT_S)
        consumer.subscribe([self.name])
        while (record := consumer.poll(10)) is None:  # after a denied assignment, librdkafka needs a rebalance
            consumer.unsubscribe()
            consumer.subscribe([self.name])
        if record.error() is None:
            with transaction_sync(producer, consumer, records=[record]) as transaction:
                self.handle(record, transaction)
        elif record.error().name() != "_PARTITION_EOF":
            raise KafkaException(record.error())


class Redrive(Processing):
    """The letter `old` was redriven, and the letter `new` is waiting. Another group reads the topic too."""

    row = "`group redrive`"
    released = (
        *("read topic @-failed", WRITE, SETTINGS, "describe group @"),
        *("read group @.exactlog-redrive", "write id @.exactlog-redrive"),
    )
    added = ("describe group *",)
    expected = ("old", "old", "new", "new")
    is_named = Job.is_named

    def set_up(self):
        super().set_up()
        self.command("group reset-offsets @-other @ --to start")

    def feed(self, value):
        def fail(record, _transaction):
            if record.value().decode() == value:
                raise ValueError(value)

        super().feed(value)
        self.handle = fail
        super().run()

    def run(self):
        self.command("group redrive @ --topic @-failed --yes")

    def data(self):
        return self.values(self.name)


class CopyOffsets(Job):
    row = "`group copy-offsets`"
    released = (READ, "read group @")
    added = ("read topic @-failed", "read group @.exactlog-redrive")
    expected = (1, 1)
    expected_with_released = (1,)

    def prepare(self):
        self.target = self.enter_context(Broker(config={"in.memory": True}))
        for group, topic in (("@", self.name), ("@.exactlog-redrive", f"{self.name}-failed")):
            self.broker.produce(topic, "old")
            copy = NewRecord(b"old", timestamp_ms=self.broker.records(topic)[0].timestamp_ms)
            with_client(self.target.bootstrap_servers, methodcaller("produce", topic, [copy]))
            self.command(f"group reset-offsets {group} {topic} --to end")

    def run(self):
        self.command(f"group copy-offsets @ @ --to {self.target.bootstrap_servers}")

    def data(self):
        async def offsets(client):
            groups = (self.name, f"{self.name}.exactlog-redrive")
            return [each.offset for group in groups for each in (await client.list_committed_offsets(group)).values()]

        return with_client(self.target.bootstrap_servers, offsets)

    def is_named(self, right, text):
        """Only the hidden offsets have the name of the dead-letter topic."""
        return super().is_named(right, text.replace("dead-letter topic", f"topic {self.name}-failed"))


# --- the pipeline -----------------------------------------------------------------------------------------------------


class Stream(Reader):
    """It restarts with a planned batch, and has a second topic that stays readable."""

    row = "Read with Spark"
    released = (READ, "read topic @-out")
    query_class = StreamQuery

    def set_up(self):
        self.stream = self.query_class(("value",), subscribePattern=f"{self.name}.*", startingOffsets="earliest")
        self.callback(self.stop)

    def stop(self):
        self.stream.reader.stop()

    def prepare(self):
        super().prepare()
        self.stream.run_batch(dies="planned")

    def restart(self, **options):
        return self.stream.restart(**Connection.of(self.login).options(), **{"failOnDataLoss": False} | options)

    def run(self):
        self.restart()
        while self.stream.run_batch():
            pass

    def data(self):
        return [value.decode() for (value,) in self.stream.rows]


class StreamBeforeSpark42(Stream):
    query_class = QueryBeforeSpark42

    def run(self):
        try:
            super().run()
        except ExactlogError as error:
            if "delete the file with the highest number" in error.hint:
                self.stream.planned.pop()
            raise


class Export(Reader):
    row = "`report_lag`"
    released = (READ, "read group exactlog-reader-@")

    def run(self):
        source = {"topics": [self.name], "bootstrap": Connection.of(self.login), "lag_group": self.name}
        export_parquet(SparkInProcess(), target=self.folder, **source)

    def data(self):
        files = self.folder.rglob("part-*.parquet")
        return sorted(
            (value.as_py().decode() for file in files for value in pq.read_table(file)["value"]), reverse=True
        )


class ExportOfPattern(Export):
    row = "Read with Spark"
    released = (READ,)

    def run(self):
        source = {"pattern": self.name, "bootstrap": Connection.of(self.login)}
        export_topics(SparkInProcess(), target=self.folder, kind="parquet", **source)


class Load(Reader):
    row = "Write with Spark"
    released = (WRITE_OUTPUT, "read topic @-out", "write id exactlog-sink-*", "read group exactlog-sink-*")

    def feed(self, value):
        (self.folder / f"{value}.jsonl").write_text(json.dumps({"value": value}))

    def run(self):
        self.command(f"pipeline load {self.folder} @-out")

    def data(self):
        return [json.loads(row)["value"] for row in super().data()]


class Sink(Load):
    """Calls the stream writer as Spark does. Each run first repeats the last batch, as Spark does after a crash."""

    data = Reader.data

    def set_up(self):
        self.batches = []
        self.last_written = 0

    def feed(self, value):
        self.batches.append(pa.record_batch({"value": [value.encode()]}))

    def run(self):
        for number in range(self.last_written, len(self.batches)):
            options = Connection.of(self.login).options() | {"topic": self.output}
            with TemporaryDirectory(dir=self.folder) as files:
                write_micro_batch(self.batches[number], number, options, name=self.name, folder=files)
            self.last_written = number


JOBS = (
    *(JournalRead, JournalAppend, JournalTransaction, Erasure, EventSourcing, Replication, JournalLag, WalOwner),
    *(JournalCopy, SqlProjection, TopicProjection, ProjectionOnExpiringTopic),
    *(Consume, TransactionBlock, Processing, SqlProcessing, Redrive, CopyOffsets),
    *(Stream, StreamBeforeSpark42, Export, ExportOfPattern, Load, Sink),
)
