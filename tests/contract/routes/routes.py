"""The ways to read, copy or restore a topic. Each returns the payments that arrive, or the bytes of a raw reader."""

import io
from contextlib import contextmanager, redirect_stdout

import pyarrow.parquet as pq

from exactlog.backup import restore_backup
from exactlog.cli.main import main
from exactlog.eos import Processor
from exactlog.pipeline import copy_topics, read_arrow, register_tables
from exactlog.testing import Broker
from tests.support.spark_in_process import SparkInProcess


class CommandFailedError(Exception):
    """A command has printed its error."""


def run(broker, *arguments):
    """Run a command, and return its standard output."""
    with redirect_stdout(io.TextIOWrapper(io.BytesIO(), "utf-8")) as output:
        if main(["-b", broker.bootstrap_servers, *map(str, arguments)]):
            raise CommandFailedError
    output.seek(0)
    return output.read()


def _cents(rows):
    return [row.get("cents") for row in rows]


class Routes:
    """The routes from one broker and its backup, for one kind of topic."""

    def __init__(self, source, backup, kind, folder):
        self.source = source
        self.backup = backup
        self.kind = kind
        self.folder = folder
        self.read_of = {"bootstrap": source.bootstrap_servers, "topics": [kind.topic]}
        self.decoding = kind.options | {"flatten": bool(kind.options)}

    def direct(self):
        return self.kind.read(self.source, self.kind)

    def arrow(self, path=None):
        log = self.read_of if path is None else {"path": path, "topics": [self.kind.topic]}
        return _cents(read_arrow(**log, **self.decoding).read_all().to_pylist())

    def export(self, function):
        function(SparkInProcess(), target=self.folder / "lake", **self.read_of, **self.decoding)
        return _cents(row for file in self.folder.rglob("part-*.parquet") for row in pq.read_table(file).to_pylist())

    def processor(self):
        values = {}

        def handle(record, _transaction):
            values[record.offset()] = record.value()

        topic = self.kind.topic
        Processor(self.source.bootstrap_servers, group=topic, topics=[topic], handle=handle).run(follow=False)
        return list(values.values())

    def whole_restore(self):
        restore_backup(self.backup, self.folder / "restored")
        with Broker(self.folder / "restored", config={"flush.mode": "none"}) as target:
            return self.kind.read(target, self.kind)

    def archive(self):
        restore_backup(self.backup, self.folder / "restored")
        with Broker(self.folder / "restored", config={"flush.mode": "none"}) as copy:
            flags = ("--to", "end", "--archive", self.folder / "archive", "--accept-loss", "--yes")
            run(copy, "topic", "trim", self.kind.topic, *flags)
        return self.arrow(self.folder / "archive")

    def topic_restore(self, target):
        for topic in self.kind.topics:
            run(target, "backup", "restore", self.backup, "--topic", topic)

    def dump(self, target):
        for topic in self.kind.topics:
            (self.folder / topic).write_text(run(self.source, "consume", topic, "-o", "jsonl"))
            run(target, "produce", topic, "--json", "--file", self.folder / topic)

    def journal_copy(self, target):
        stores = [f"--{flag}=sqlite:///{self.folder / flag}" for flag in ("store", "to-store")]
        run(self.source, "journal", "copy", self.kind.topic, self.kind.topic, "--to", target.bootstrap_servers, *stores)

    def spark_copy(self, spark, target):
        read = self.read_of | {"topics": self.kind.topics}
        copy_topics(spark, **read, to=target.bootstrap_servers, txn_app_id="move", checkpoint=self.folder / "move")

    def spark_sql(self, spark):
        options = dict(self.kind.options)
        register_tables(spark, value_schema=options.pop("schema", None), **self.read_of, **options)
        try:
            return _cents(row.asDict() for row in spark.table(self.kind.topic).collect())
        finally:
            spark.catalog.dropTempView(self.kind.topic)

    def after(self, move):
        """Move the topics into another broker, and read them there by the direct route."""
        with self._other_broker() as target:
            move(target)
            return self.kind.read(target, self.kind)

    @contextmanager
    def _other_broker(self):
        has_schemas = self.kind.options.get("schema") == "registry"
        with Broker(registry=has_schemas) as target:
            if has_schemas:
                run(target, "schema", "copy", "--registry", self.source.registry_url, "--to", target.registry_url)
            yield target
