"""Every Spark job takes the column names that real files have."""

import csv
import json

import pytest

from exactlog.pipeline import export_delta, load_files, register_tables, write_exactly_once
from exactlog.testing import Broker
from tests.support.export_targets import Delta
from tests.support.table_shapes import REAL_NAMES
from tests.support.written_topics import committed_values

pytestmark = pytest.mark.peer

ROWS = [{name: f"row {number}, column {index}" for index, name in enumerate(REAL_NAMES)} for number in range(3)]


@pytest.fixture
def broker():
    with Broker(config={"num.partitions": 1}) as running:
        for row in ROWS:
            running.produce("in", row)
        yield running


def written(broker):
    return list(map(json.loads, committed_values(broker.bootstrap_servers, "out")))


def frame(spark, rows):
    return spark.createDataFrame([tuple(row.values()) for row in rows], list(REAL_NAMES))


def cells(rows):
    return sorted(rows.select(REAL_NAMES).to_pylist(), key=str)


@pytest.mark.parametrize("order_by", [[], ["Sepal.Length", "a`b", "`No.`"]])
def test_exactly_once_write(spark, broker, order_by):
    where = {"bootstrap": broker.bootstrap_servers, "topic": "out", "txn_app_id": "names", "txn_version": 1}
    write_exactly_once(frame(spark, ROWS[::-1] if order_by else ROWS), **where, key_column="No.", order_by=order_by)

    assert written(broker) == ROWS


def test_plain_write(spark, broker):
    writer = frame(spark, ROWS).coalesce(1).write.format("exactlog").mode("append")
    writer.save(bootstrap=broker.bootstrap_servers, topic="out", keyColumn="No.")

    assert written(broker) == ROWS


def test_load(spark, broker, tmp_path):
    with (tmp_path / "rows.csv").open("w", newline="", encoding="utf-8") as file:
        csv.writer(file).writerows([REAL_NAMES, *(row.values() for row in ROWS)])
    load_files(spark, tmp_path, bootstrap=broker.bootstrap_servers, topic="out", key_field="No.")

    assert written(broker) == [{name.strip(): cell for name, cell in row.items()} for row in ROWS]


def test_read_and_view(spark, broker):
    rows = spark.read.format("exactlog").load(bootstrap=broker.bootstrap_servers, topics="in", valueSchema="infer")
    views = register_tables(spark, bootstrap=broker.bootstrap_servers, value_schema="infer", prefix="names_")

    assert cells(rows.toArrow()) == cells(spark.table(views["in"]).toArrow()) == ROWS


def test_export_with_a_transform(spark, broker, tmp_path):
    where = {"bootstrap": broker.bootstrap_servers, "topics": ["in"], "target": tmp_path}
    export_delta(spark, **where, flatten=True, transform="SELECT * FROM records", partition_by=["No."])

    assert cells(Delta(tmp_path).rows()) == ROWS
