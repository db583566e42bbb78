"""Spark's workers log in with tokens, and no plan shows the client's secret."""

import pytest

from exactlog.pipeline import Connection
from tests.security.test_tokens import token_broker


@pytest.mark.peer
def test_spark_writes_and_reads_with_tokens(spark, capsys):
    with token_broker(lifetime_s=5) as broker:
        broker.create_topic("orders")
        options = Connection.of(broker.client_config()).options()
        spark.sql("SELECT 'book' AS value").write.format("exactlog").options(topic="orders", **options).mode(
            "append"
        ).save()
        rows = spark.read.format("exactlog").options(topics="orders", **options).load()
        rows.explain(extended=True)

        assert [bytes(row.value) for row in rows.collect()] == [b"book"]
    assert "s3cret" not in capsys.readouterr().out
