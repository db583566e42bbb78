"""Real Spark streams whose records outgrow the types that were inferred at their start."""

import json
import re

import pytest

from exactlog.errors import ExactlogError
from exactlog.pipeline import exactly_once_sink
from exactlog.pipeline.typed.value_schema import ValueSchemaError
from exactlog.testing import Broker
from tests.pipeline.test_sink import run_available

pytestmark = pytest.mark.peer


@pytest.fixture
def broker():
    with Broker() as running:
        running.produce("orders", {"shop": "a", "total": 1})
        yield running


def query(spark, broker, folder, steps, value_schema="infer"):
    where = {"bootstrap": broker.bootstrap_servers}
    orders = spark.readStream.format("exactlog").load(**where, topics="orders", valueSchema=value_schema)
    sink = exactly_once_sink(**where, topic="out", txn_app_id="out", key_column="shop")
    return steps(orders).writeStream.outputMode("update").foreachBatch(sink).option("checkpointLocation", str(folder))


def run_into_a_misfit(writer, broker):
    run_available(writer)
    broker.produce("orders", {"shop": "a", "total": 12.5})
    broker.produce("orders", {"shop": "a", "total": 2})
    with pytest.raises(ValueSchemaError, match="field total") as raised:
        run_available(writer)
    assert totals(broker) == [1]
    return raised.value


def totals(broker):
    return [json.loads(record.value)["total"] for record in broker.records("out")]


def test_stream_stops_before_a_misfit_and_its_restart_writes_it(spark, broker, tmp_path):
    def steps(orders):
        return orders.select("shop", "total")

    run_into_a_misfit(query(spark, broker, tmp_path, steps), broker)

    run_available(query(spark, broker, tmp_path, steps))

    assert totals(broker) == [1, 12.5, 2]


def test_stream_whose_state_cannot_widen_continues_with_the_printed_schema(spark, broker, tmp_path):
    def steps(orders):
        return orders.groupBy("shop").sum("total").toDF("shop", "total")

    error = run_into_a_misfit(query(spark, broker, tmp_path, steps), broker)
    with pytest.raises(ExactlogError, match="DDL with the old type"):
        run_available(query(spark, broker, tmp_path, steps))

    _, same_types = re.findall("'(`.*?)'", error.hint)
    run_available(query(spark, broker, tmp_path, steps, same_types))

    assert totals(broker) == [1, 3]
