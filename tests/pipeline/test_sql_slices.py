"""Tables, views and `pipeline sql` over ranges of times, empty topics and open transactions."""

import json

import pytest
from confluent_kafka import Producer

from exactlog.cli.main import main
from exactlog.pipeline import InvalidOptionError, explain, register_tables
from exactlog.pipeline.jobs import queries
from exactlog.pipeline.read.catalog_tables import table_schema
from exactlog.pipeline.typed.value_schema import ValueSchemaError
from exactlog.testing import Broker
from tests.support.transactions import BrokerWriter

pytestmark = pytest.mark.peer

MIDNIGHT_MS = 1_767_571_200_000
RANGE = {"since": "2026-01-05T02:00Z", "until": "2026-01-05T04:00Z"}


@pytest.fixture
def broker():
    with Broker(config={"retention.ms": -1}) as running:
        for topic in ("orders", "refunds"):
            running.create_topic(topic)
        for hour in (1, 3, 4, 0, 2):
            BrokerWriter(running, "orders").plain(b'{"hour": %d}' % hour, timestamp_ms=MIDNIGHT_MS + hour * 3_600_000)
        yield running


@pytest.fixture
def sql(spark, broker, capsys):
    def run(*arguments):
        code = main(["-b", broker.bootstrap_servers, "pipeline", "sql", *arguments, "-o", "jsonl"])
        printed = capsys.readouterr()
        assert code == 0, printed.err
        return list(map(json.loads, printed.out.splitlines()))

    return run


def test_created_table_reads_a_range_of_times_and_new_records(spark, broker):
    sources = {"on_disk": f"path '{broker.data_dir}'", "served": f"bootstrap '{broker.bootstrap_servers}'"}
    shared = "topics 'orders', valueSchema 'hour INT', since '{since}', until '{until}'".format(**RANGE)
    for name, source in sources.items():
        spark.sql(f"CREATE TABLE {name} USING exactlog OPTIONS ({source}, {shared}) COMMENT 'orders'")
        assert [row.hour for row in spark.table(name).collect()] == [3, 2]
    BrokerWriter(broker, "orders").plain(b'{"hour": 3}', timestamp_ms=MIDNIGHT_MS + 3 * 3_600_000)
    for name in sources:
        assert spark.table(name).count() == 3
        spark.sql(f"DROP TABLE {name}")

    assert list(broker.data_dir.glob("topic=orders*/*.log"))


@pytest.mark.parametrize("login", [{"kafka.sasl.password": "p"}, {"schema.registry.url": "http://a:p@127.0.0.1:1"}])
def test_table_stores_no_login(login):
    with pytest.raises(InvalidOptionError, match="login"):
        table_schema({f"option.{name}": text for name, text in ({"bootstrap": "127.0.0.1:1"} | login).items()})


def test_sql_reads_a_range_of_times_without_a_scan_for_corrupt_values(sql, monkeypatch):
    monkeypatch.delattr(queries, "describe_corrupt")
    query = "SELECT hour FROM orders JOIN orders AS same USING (hour) ORDER BY hour"

    assert sql(query, "--since", RANGE["since"], "--until", RANGE["until"]) == [{"hour": 2}, {"hour": 3}]
    assert sql("SELECT hour FROM orders LIMIT 1") == [{"hour": 1}]


def test_empty_topic_gives_an_empty_result_but_no_stream_without_fields(spark, broker, sql, tmp_path):
    options = {"bootstrap": broker.bootstrap_servers, "topics": "refunds", "valueSchema": "infer"}

    assert sql("SELECT item, sum(r.total) FROM refunds r GROUP BY item") == []
    assert spark.read.format("exactlog").load(**options).collect() == []
    writer = spark.readStream.format("exactlog").load(**options).writeStream.format("noop").trigger(availableNow=True)
    with pytest.raises(Exception, match="infer") as raised:
        writer.start(checkpointLocation=str(tmp_path)).awaitTermination()
    assert isinstance(explain(raised.value), ValueSchemaError)


def test_views_of_a_directory_keep_the_whole_transactions_of_their_moment(spark, broker):
    refunds = BrokerWriter(broker, "refunds")
    refunds.write(1000, b"open")
    producer = Producer({"bootstrap.servers": broker.bootstrap_servers, "transactional.id": "whole", "log_level": 0})
    producer.init_transactions(60)
    producer.begin_transaction()
    for topic in ("orders", "refunds"):
        producer.produce(topic, b"whole")
    producer.commit_transaction(60)

    register_tables(spark, path=broker.data_dir)
    refunds.commit(1000)

    found = spark.sql("SELECT value FROM (TABLE orders UNION ALL TABLE refunds) WHERE transactional").collect()
    assert [bytes(row.value) for row in found] == [b"whole", b"whole"]
