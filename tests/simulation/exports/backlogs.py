"""One seed: backlogs that cross the drawn sizes, exported by runs that are stopped between their commits.

Keys move between partitions, timestamps tie or run backwards, and the table can grow past 32 columns. Some seeds run as
a user who may only read the topic, and therefore sees no sizes.
"""

import json
import random
import time
from collections import defaultdict

import pyarrow.compute as pc
from confluent_kafka import Producer

from exactlog.pipeline import Connection
from tests.security.least_privilege import grant, properties
from tests.simulation.sizes import drawn
from tests.support.export_targets import Delta, Iceberg, Parquet
from tests.support.partitions import FIRST_MS
from tests.support.spark_in_process import SparkInProcess

KINDS = [
    (Delta, "mirror"),
    (Delta, "append"),
    (Iceberg, "upsert"),
    (Parquet, "append"),
    (Delta, "upsert"),
    (Iceberg, "mirror"),
    (Iceberg, "append"),
]
"""Consecutive seeds take them in turn."""

_MODES = {"append": {}, "upsert": {"upsert": True}, "mirror": {"upsert": True, "unwrap": "debezium"}}
_TOPIC = "orders"
_KEYS = 5
_UNSENT = "__debezium_unavailable_value"


class Backlogs:
    """Its methods raise `AssertionError` when a promise is broken.

    Args:
        broker: one with ACLs, and the users `admin` and `alice`.
        note: receives the kind and the details of each event.
    """

    def __init__(self, seed, broker, folder, note):
        table_class, self._mode = KINDS[seed % len(KINDS)]
        self._random = random.Random(f"{seed} backlogs")
        self._broker = broker
        self._note = note
        self._table = table_class(folder / "table")
        self._partitions = self._random.choice([1, 2, 3, 3])
        self._is_sorted = self._random.random() < 0.3
        self._ms_per_record = self._random.choice([0, 0.3, 1000, -1000])
        self._arguments = _MODES[self._mode] | {
            "bytes_per_task": drawn(seed, "pipeline.read.read_options.BYTES_PER_PARTITION_DEFAULT"),
            self._table.in_steps_of: drawn(seed, "pipeline.export.plan.BYTES_PER_WAVE_DEFAULT"),
        }
        self._count = 0
        self._latest = {}
        self._logged = defaultdict(list)

    def run(self):
        self._note(f"backlogs of {self._mode}s", type(self._table).__name__, self._arguments)
        self._broker.create_topic(_TOPIC, self._partitions, {"retention.ms": -1})
        grant(self._broker, ["read topic @"], _TOPIC)
        producer = Producer(properties(self._broker, "admin") | {"enable.idempotence": True, "log_level": 0})
        widths = [1, self._random.choice([1, 5, 40])]
        for width in [widths[1]] * 2 if isinstance(self._table, Parquet) else widths:
            for _ in range(3):
                self._produce(producer, width)
            self._export()
            rows = self._table.rows()
            self._check_rows(rows)
            self._check_filters(rows)

    def _produce(self, producer, width):
        """Write one batch to each partition, with a new assignment of the keys."""
        shift = self._random.randrange(self._partitions)
        keys = self._random.choices(range(_KEYS), k=self._random.randint(2, 6))
        for key in sorted(keys) if self._is_sorted else keys:
            partition = (key + shift) % self._partitions
            value = self._change(key, width)
            time_ms = FIRST_MS + int(self._count * self._ms_per_record)
            producer.produce(_TOPIC, value and json.dumps(value), json.dumps({"id": key}), partition, timestamp=time_ms)
            self._logged[partition].append(self._latest.get(key))
        assert producer.flush(60) == 0
        self._note("batch", f"of the keys {keys}, shifted by {shift}")
        time.sleep(0.002)  # The broker's order has a resolution of a millisecond.

    def _change(self, key, width):
        """Change a key's row in the model, and return the value of its record."""
        self._count += 1
        old = self._latest.pop(key, None)
        if old and self._mode != "append" and self._random.random() < 0.15:
            return None
        row = {"id": key, "number": self._count, "body": f"body {self._count}"}
        row |= {f"f{index}": self._count for index in range(width)}
        self._latest[key] = row
        if self._mode != "mirror":
            return row
        if old and self._random.random() < 0.6:
            self._latest[key] = row | {"body": old["body"]}
            row["body"] = _UNSENT
        return {"op": "u" if old else "c", "after": row, "source": {}}

    def _export(self):
        while True:
            reader = self._random.choice(["admin", "alice", "path"])
            self._note(f"export by {reader}")
            report = self._table.run(
                SparkInProcess(),
                **self._source(reader),
                **self._arguments,
                topics=[_TOPIC],
                target=self._table.address,
                flatten=True,
                is_stopping=lambda: self._random.random() < 0.15,
            )
            assert not report.corrupt, "the export marked a row"
            assert not report.may_differ, f"the mirror reports a difference: {report.notices}"
            if not report.is_stopped:
                return

    def _source(self, reader):
        if reader == "path":
            return {"path": self._broker.data_dir}
        return {"bootstrap": Connection.of(properties(self._broker, reader))}

    def _check_rows(self, rows):
        if self._mode == "append":
            rows = rows.sort_by([("_log_partition", "ascending"), ("_offset", "ascending")])
            expected = [row for _, logged in sorted(self._logged.items()) for row in logged]
        else:
            rows = rows.sort_by("id")
            expected = [row for _, row in sorted(self._latest.items())]
        fields = [name for name in rows.column_names if not name.startswith(("_", "record_date", "batch"))]
        found = [{name: row[name] for name in fields if row[name] is not None} for row in rows.to_pylist()]
        assert found == expected, f"rows are wrong or out of order: {found} instead of {expected}"

    def _check_filters(self, rows):
        if isinstance(self._table, Parquet) or not rows.num_rows:
            return
        table = self._table.table()
        for name in sorted({"body", "f1", "f39", "_is_deleted"}.intersection(rows.column_names)):
            cell = self._random.choice(rows[name].to_pylist())
            condition = pc.field(name).is_null() if cell is None else pc.field(name) == cell
            if isinstance(self._table, Delta):
                found = table.to_pyarrow_dataset().to_table(filter=condition)
            else:
                found = table.scan(f"{name} IS NULL" if cell is None else f"{name} = {cell!r}").to_arrow()
            assert len(found) == len(rows.filter(condition)), f"the filter {condition} differs from a full scan"
