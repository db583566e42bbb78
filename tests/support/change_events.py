"""Writes change events as Debezium and Connect's JSON converter do, and mirrors them without a JVM."""

import json
import time
from itertools import count

from confluent_kafka import Producer, TopicPartition
from confluent_kafka.admin import AdminClient

from tests.support.spark_in_process import SparkInProcess

TOPIC = "shop"
INT16 = {"type": "int16"}
INT = {"type": "int32"}
BOOLEAN = {"type": "boolean"}
TEXT = {"type": "string"}
DATE = {"type": "int32", "name": "io.debezium.time.Date"}
LOCAL_TIME = {"type": "int64", "name": "io.debezium.time.Timestamp"}
ZONED_TIME = {"type": "string", "name": "io.debezium.time.ZonedTimestamp"}


def decimal(precision, scale):
    parameters = {"scale": str(scale), "connect.decimal.precision": str(precision)}
    return {"type": "bytes", "name": "org.apache.kafka.connect.data.Decimal", "parameters": parameters}


def required(column, default=None):
    return column | {"optional": False} | ({} if default is None else {"default": default})


def findings(report):
    return {(notice.kind, notice.column or notice.rows) for notice in report.notices}


class SourceTable:
    """A table with the key `id`. Assigning to `columns` migrates it, and None sends events without a schema."""

    def __init__(self, broker, kind, partitions=1):
        self.broker = broker
        self.columns = {}
        self.connector = "mysql"
        self.sent = []
        self._kind = kind
        self._partitions = partitions
        self._config = {"bootstrap.servers": broker.bootstrap_servers, "log_level": 0}
        self._producer = Producer(self._config | {"linger.ms": 0})
        self._clock_ms = count(time.time_ns() // 10**6 - 60_000)

    def write(self, number, mark="false", op=None, **row):
        op = op or ("u" if any(number == sent for sent, _ in self.sent) else "c")
        source = {"connector": self.connector, "snapshot": mark, "ts_ms": next(self._clock_ms)}
        event = {"op": op if mark == "false" else "r", "after": {"id": number, **row}, "source": source}
        if self.columns is not None:
            columns = {"id": required(INT), **self.columns}
            fields = [{"field": name, "optional": True, **column} for name, column in columns.items()]
            after = {"field": "after", "type": "struct", "fields": fields}
            event = {"schema": {"type": "struct", "fields": [after]}, "payload": event}
        self.sent.append((number, event))
        self.send(number, event)

    def send(self, number, event):
        where = {"partition": number % self._partitions, "timestamp": next(self._clock_ms)}
        self._producer.produce(TOPIC, json.dumps(event), json.dumps({"id": number}), **where)
        assert self._producer.flush(60) == 0

    def snapshot(self, *numbers, **row):
        marks = {numbers[0]: "first_in_data_collection"} | {numbers[-1]: "last_in_data_collection"}
        for number in numbers:
            self.write(number, marks.get(number, "true"), **row)

    def expire_before(self, offset, partition=0):
        admin = AdminClient(self._config)
        for deletion in admin.delete_records([TopicPartition(TOPIC, partition, offset)]).values():
            deletion.result(60)

    def mirror(self, **options):
        where = {"bootstrap": self.broker.bootstrap_servers, "topics": [TOPIC], "target": self._kind.address}
        options = {"flatten": True, "upsert": True, "unwrap": "debezium"} | options
        return self._kind.run(SparkInProcess(), **where | options)

    def mirrored(self, *names):
        """Return some cells of the mirror's rows by id."""
        rows = [row | row.get("value", {}) for row in self._kind.rows().to_pylist()]
        assert len({row["id"] for row in rows}) == len(rows)
        return {row["id"]: tuple(row[name] for name in names) for row in rows}
