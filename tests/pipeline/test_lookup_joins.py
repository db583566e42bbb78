"""Real Spark streams that use batch reads of a lookup topic."""

import json

import pytest
from confluent_kafka import Producer

from exactlog.pipeline import register_tables
from exactlog.pipeline.read.catalog_tables import table_schema
from exactlog.pipeline.typed.value_schema import ValueSchemaError
from exactlog.testing import Broker
from tests.architecture.snippets import USUAL_PORT
from tests.pipeline.test_spark_page import pieces
from tests.support.waiting import wait_until

pytestmark = pytest.mark.peer


def test_lookups_follow_or_stay_fixed_in_each_micro_batch(spark, tmp_path, caplog):
    def lookup(selector):
        return spark.read.format("exactlog").load(bootstrap=broker.bootstrap_servers, **{selector: "customers"})

    def handle(joined, number):
        inside = lookup("subscribe")
        counts = [each.count() for each in (joined, outside, by_topics, snapshot, lookup("topics"), inside)]
        broker.produce("customers", f"customer {number + 1}")
        seen.append([*counts, inside.count()])

    seen = []
    for number in range(2):
        (tmp_path / f"{number}.txt").write_text("customer 0\ncustomer 1\n")
    orders = spark.readStream.option("maxFilesPerTrigger", 1).text(str(tmp_path)).selectExpr("binary(value) AS value")
    with Broker() as broker:
        broker.create_topic("customers", config={"retention.ms": 86_400_000})
        outside = lookup("subscribe")
        by_topics = lookup("topics")
        assert outside.count() == 0
        broker.produce("customers", "customer 0")
        register_tables(spark, bootstrap=broker.bootstrap_servers, prefix="view_")
        snapshot = spark.table("view_customers")
        spark.sql(f"CREATE TABLE lookups USING exactlog OPTIONS (bootstrap '{broker.bootstrap_servers}')")
        try:
            stream = (
                orders.join(outside, "value").join(spark.table("lookups").hint("broadcast"), "value").select("value")
            )
            stream.writeStream.foreachBatch(handle).trigger(availableNow=True).start().awaitTermination()
            wait_until(lambda: "customers as a lookup" in caplog.text)
        finally:
            spark.sql("DROP TABLE lookups")

    assert seen == [[1, 1, 1, 1, 1, 1, 1], [2, 2, 2, 1, 2, 2, 2]]
    wait_until(lambda: "snapshot of customers" in caplog.text)
    assert caplog.text.count("snapshot of customers") == 1
    assert caplog.text.count("customers as a lookup") == 1


def test_lookup_of_the_guide_has_the_current_row_of_each_key(spark):
    (example,) = [block.text for block in pieces() if "latest = " in block.text]
    records = [  # key, item, price, partition, timestamp
        ("deleted", "deleted", 1, 0, 1),
        ("deleted", None, None, 0, 2),
        ("moved", "moved", 1, 0, 3),
        ("moved", "moved", 2, 1, 4),
        ("backdated", "backdated", 1, 0, 6),
        ("backdated", "backdated", 2, 0, 5),
        (None, "tea", 1, 0, 7),
        (None, "cup", 1, 0, 8),
    ]
    with Broker(config={"log.retention.ms": -1}) as broker:
        broker.create_topic("prices", partitions=2)
        producer = Producer(broker.client_config())
        for key, item, price, partition, timestamp in records:
            value = item and json.dumps({"item": item, "price": price})
            producer.produce("prices", value, key, partition=partition, timestamp=timestamp)
        assert producer.flush(30) == 0
        names = {"spark": spark, "source": {"bootstrap": broker.bootstrap_servers, "valueSchema": "item STRING"}}

        exec(example.replace(USUAL_PORT, str(broker.port)), names)
        rows = names["latest"].where("item IS NOT NULL").collect()

    assert sorted(rows) == [("backdated", 2), ("cup", 1), ("moved", 2), ("tea", 1)]


def test_inferred_table_of_an_empty_topic_is_rejected_with_the_cause():
    with Broker() as broker:
        broker.create_topic("customers")
        with pytest.raises(ValueSchemaError, match="no records"):
            table_schema({"option.bootstrap": broker.bootstrap_servers, "option.valueSchema": "infer"})
