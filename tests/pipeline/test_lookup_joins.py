"""Real Spark streams that use batch reads of a lookup topic."""

import pytest

from exactlog.testing import Broker
from tests.support.waiting import wait_until

pytestmark = pytest.mark.peer


def test_lookups_follow_or_stay_fixed_in_each_micro_batch(spark, tmp_path, caplog):
    def lookup(selector):
        return spark.read.format("exactlog").load(bootstrap=broker.bootstrap_servers, **{selector: "customers"})

    def handle(joined, number):
        inside = lookup("subscribe")
        counts = [each.count() for each in (joined, outside, snapshot, lookup("topics"), inside)]
        broker.produce("customers", f"customer {number + 1}")
        seen.append([*counts, inside.count()])

    seen = []
    for number in range(2):
        (tmp_path / f"{number}.txt").write_text("customer 0\ncustomer 1\n")
    orders = spark.readStream.option("maxFilesPerTrigger", 1).text(str(tmp_path)).selectExpr("binary(value) AS value")
    with Broker() as broker:
        broker.create_topic("customers")
        outside = lookup("subscribe")
        snapshot = lookup("topics")
        assert outside.count() == 0
        broker.produce("customers", "customer 0")
        spark.sql(f"CREATE TABLE lookups USING exactlog OPTIONS (bootstrap '{broker.bootstrap_servers}')")
        try:
            stream = (
                orders.join(outside, "value").join(spark.table("lookups").hint("broadcast"), "value").select("value")
            )
            stream.writeStream.foreachBatch(handle).trigger(availableNow=True).start().awaitTermination()
        finally:
            spark.sql("DROP TABLE lookups")

    assert seen == [[1, 1, 1, 1, 1, 1], [2, 2, 1, 2, 2, 2]]
    wait_until(lambda: "snapshot of customers" in caplog.text)
    assert caplog.text.count("snapshot of customers") == 1
