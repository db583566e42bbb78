"""Values with schema ids in Spark: reads, streams, `sql`, exports and the sink."""

import json
import random
import runpy
from datetime import UTC, datetime
from decimal import Decimal
from uuid import uuid4

import pytest
from confluent_kafka import Producer
from confluent_kafka.schema_registry import SchemaRegistryClient, header_schema_id_serializer
from confluent_kafka.schema_registry.avro import AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufSerializer
from confluent_kafka.serialization import SerializationContext
from google.type.money_pb2 import Money
from pyspark.errors import StreamingQueryException
from pyspark.sql import functions as sf
from pyspark.sql.avro.functions import from_avro

from demo.ports import reserve_ports
from exactlog import errors, pipeline
from exactlog.cli.main import main
from exactlog.core.record.batch_builder import NewRecord
from exactlog.core.schemas.framing import id_prefix
from exactlog.pipeline.connection import Connection
from exactlog.testing import Broker
from tests.architecture.snippets import missing_outputs
from tests.peers.gate import skip_without_peer
from tests.peers.spark_jars import spark_avro_jar
from tests.pipeline.test_spark_page import pieces, program
from tests.registry.support import Api, produce
from tests.support.export_targets import KINDS, Delta
from tests.support.generated_schemas import avro, avro_record, decimal_type, logical, record

pytestmark = pytest.mark.peer

V1 = record(id="int", price=decimal_type(9, 2))
V2 = record(
    id="long",
    price=decimal_type(9, 4),
    unit=("string", {"default": "kg"}),
    seen=(["null", logical("local-timestamp-micros")], {"default": None}),
)


@pytest.fixture(scope="module")
def broker():
    with Broker(registry=True) as running:
        yield running


@pytest.fixture
def topic(broker):
    broker.create_topic(name := f"t{uuid4().hex}")
    return name


def encoded(broker, subject, schema, value):
    return avro(schema, value, Api(broker.registry_url).register(subject, schema))


def send(broker, topic, schema, *values):
    produce(broker, topic, *(NewRecord(encoded(broker, f"{topic}-value", schema, each)) for each in values))


def options_of(broker, **more):
    url = broker.registry_url.replace("//", "//ann:hunter2@")
    return {"bootstrap": broker.bootstrap_servers, "schema.registry.url": url, **more}


def typed(spark, broker, topic, **more):
    return (
        spark.read.format("exactlog").options(**options_of(broker, topics=topic, valueSchema="registry", **more)).load()
    )


def cells(rows, *names):
    return [tuple(row.values()) for row in rows.sort_by(names[0]).select(names).to_pylist()]


def test_generated_avro_values_equal_those_of_from_avro(spark, broker, topic):
    with skip_without_peer():
        spark.sql(f"ADD JAR '{spark_avro_jar()}'")
    dice, names = random.Random(1), iter(range(10**6))
    parts = {f"r{number}": avro_record(dice, names) for number in range(15)}
    generated = {name: schema for name, (schema, _) in parts.items()}
    values = []
    for scale in (2, 4):
        schema = record(price=decimal_type(9, scale), **generated)
        rows = [{"price": Decimal("-12.34"), **{name: draw() for name, (_, draw) in parts.items()}} for _ in range(20)]
        values += [(json.dumps(schema), encoded(broker, f"{topic}-value", schema, row)) for row in rows]
    bad = values[0][1][:-1]
    values[5:5] = [(None, None), (None, bad)]
    produce(broker, topic, *(NewRecord(value) for _, value in values))

    ours = sorted(typed(spark, broker, topic).collect(), key=lambda row: row.offset)
    assert [row["_corrupt_record"] for row in ours] == [value if value is bad else None for _, value in values]
    rows = [row[: 1 + len(generated)] for row in ours]
    assert rows[5:7] == [(None,) * (1 + len(generated))] * 2
    theirs = []
    for text in dict.fromkeys(text for text, _ in values if text):
        payloads = spark.createDataFrame([(value[5:],) for each, value in values if each == text], "payload binary")
        theirs += [tuple(row) for (row,) in payloads.select(from_avro(sf.col("payload"), text)).collect()]
    assert rows[:5] + rows[7:] == theirs


@pytest.fixture
def client(broker):
    with SchemaRegistryClient({"url": broker.registry_url}) as opened:
        yield opened


def test_confluents_serializers_are_read_by_sql_in_both_framings(spark, broker, topic, *, client, capsys, caplog):
    producer = Producer(broker.client_config())
    described = json.dumps({"title": "Rate", "properties": {"code": {"type": "string"}, "rate": {"type": "number"}}})
    for conf in ({}, {"schema.id.serializer": header_schema_id_serializer}):
        for name, serialize, value in (
            (topic, ProtobufSerializer(Money, client, conf), Money(currency_code="EUR", units=3)),
            (f"{topic}_rates", JSONSerializer(described, client, conf=conf), {"code": "EUR", "rate": 1.5}),
        ):
            context = SerializationContext(name, "value", headers=[])
            producer.produce(name, serialize(value, context), headers=context.headers)
    producer.produce(topic, b"\0\0\0\0\0")
    prefix = id_prefix(client.get_latest_version(f"{topic}_rates-value").schema_id)
    for number in range(2_100):  # The sample lacks the middle.
        producer.produce(f"{topic}_rates", prefix + (b'{"rare": 1}' if number == 1_050 else b"{}"), partition=0)
    producer.produce(f"{topic}_plain", b'{"code": "EUR", "name": "euro"}')
    assert producer.flush(60) == 0
    joined = f"{topic} JOIN {topic}_rates r ON currency_code = r.code JOIN {topic}_plain p ON r.code = p.code"
    query = f"SELECT name, sum(units * rate) AS total FROM {joined} GROUP BY name"
    arguments = ["-b", broker.bootstrap_servers, "--registry", broker.registry_url, "--key-schema", "registry"]
    assert main(["pipeline", "sql", query, "-o", "csv", *arguments]) == 0
    assert capsys.readouterr().out == "name,total\neuro,18.0\n"
    assert "(the registry has no schema 0)" in caplog.text
    assert "without a column for 'rare'" in caplog.text


@pytest.mark.parametrize("name", KINDS)
def test_export_gains_fields_and_keeps_values_through_a_schema_change(spark, broker, topic, tmp_path, name):
    target = KINDS[name](tmp_path / "target")
    arguments = {"bootstrap": broker.bootstrap_servers, "topics": [topic], "target": target.address, "flatten": True}
    send(broker, topic, V1, {"id": 1, "price": Decimal("1234567.89")})
    target.run(spark, registry=options_of(broker)["schema.registry.url"], **arguments)
    send(broker, topic, V1, {"id": 2, "price": Decimal("0.10")})
    send(broker, topic, V2, {"id": 3, "price": Decimal("0.1234"), "unit": "l"})
    report = target.run(spark, schema="registry", **arguments)

    is_widened = name != "parquet"
    rows = (
        target.rows() if is_widened else spark.read.option("mergeSchema", "true").parquet(str(target.address)).toArrow()
    )
    assert cells(rows, "id", "price", "unit") == [
        (1, Decimal("1234567.89"), None),
        (2, Decimal("0.10"), "kg"),
        (3, Decimal("0.1234") if is_widened else None, "l"),
    ]
    assert name != "delta" or "timestampNtz" in target.table().protocol().reader_features
    assert report.corrupt == (not is_widened)
    assert not any(b"hunter2" in path.read_bytes() for path in tmp_path.rglob("*") if path.is_file())
    with pytest.raises(errors.SchemaDiffersError, match="--registry"):
        target.run(spark, **arguments)


def test_export_commits_nothing_while_the_registry_is_down(spark, broker, topic, tmp_path):
    send(broker, topic, V1, {"id": 1, "price": Decimal(1)})
    connection = Connection.of({"bootstrap.servers": broker.bootstrap_servers, "default.api.timeout.ms": "3000"})
    arguments = {"bootstrap": connection, "topics": [topic], "target": tmp_path, "schema": "id INT", "flatten": True}
    with pytest.raises(errors.RegistryUnavailableError) as raised:
        pipeline.export_delta(spark, registry=f"http://ann:hunter2@127.0.0.1:{reserve_ports(1)[0]}", **arguments)
    assert "hunter2" not in str(raised.value)
    pipeline.export_delta(spark, registry=broker.registry_url, **arguments)
    assert cells(Delta(tmp_path).rows(), "id", "_corrupt_record") == [(1, None)]


def test_following_upsert_mirrors_avro_change_events_with_decoded_keys(spark, broker, topic, tmp_path):
    key_schema = record("Key", id="int")

    def change(schema, op, number, **row):
        envelope = record("Envelope", before=["null", schema], after=["null", "Order"], op="string")
        event = {"op": op, "before" if op == "d" else "after": {"id": number, "price": Decimal(number), **row}}
        key = encoded(broker, f"{topic}-key", key_schema, {"id": number})
        return NewRecord(encoded(broker, f"{topic}-value", envelope, {"before": None, "after": None} | event), key)

    produce(broker, topic, change(V1, "c", 9), change(V1, "t", 0), change(V1, "c", 1), change(V1, "c", 2))
    later, done = [lambda: produce(broker, topic, change(V2, "d", 1, unit=""), change(V2, "c", 3, unit="l"))], []

    def progress(line):
        if line.startswith("wave"):
            later.pop()() if later else done.append(line)

    pipeline.export_delta(
        spark,
        bootstrap=broker.bootstrap_servers,
        topics=[topic],
        target=tmp_path,
        registry=broker.registry_url,
        key_schema="registry",
        unwrap="debezium",
        upsert=True,
        follow=True,
        interval_s=0.1,
        progress=progress,
        is_stopping=lambda: bool(done),
    )
    assert [row[1:] for row in cells(Delta(tmp_path).rows(), "offset", "_decoded_key", "value")] == [
        ({"id": 2}, {"id": 2, "price": 2, "unit": "kg", "seen": None}),  # The new required column's default.
        ({"id": 3}, {"id": 3, "price": 3, "unit": "l", "seen": None}),
    ]
    key_schema = record("Key", id="long")
    produce(broker, topic, change(V2, "d", 2, unit=""))
    where = {"bootstrap": broker.bootstrap_servers, "topics": [topic], "registry": broker.registry_url}
    pipeline.export_delta(spark, **where, target=tmp_path, key_schema="registry", unwrap="debezium", upsert=True)
    assert Delta(tmp_path).rows()["_decoded_key"].to_pylist() == [{"id": 3}]


def test_upsert_rejects_a_new_key_schema_that_confluent_names_in_a_header(spark, broker, topic, tmp_path):
    producer = Producer({"bootstrap.servers": broker.bootstrap_servers})

    def send_and_export(key_schema, price):
        conf, headers = {"schema.id.serializer": header_schema_id_serializer}, []
        with SchemaRegistryClient({"url": broker.registry_url}) as registry:
            serialize = AvroSerializer(registry, json.dumps(key_schema), conf=conf)
            key = serialize({"id": 7}, SerializationContext(topic, "key", headers))
        producer.produce(topic, encoded(broker, f"{topic}-value", V1, {"id": 7, "price": price}), key, headers=headers)
        assert producer.flush(30) == 0
        where = {"bootstrap": broker.bootstrap_servers, "topics": [topic], "registry": broker.registry_url}
        pipeline.export_delta(spark, **where, target=tmp_path, schema="registry", upsert=True)

    send_and_export(record("Key", id="int"), Decimal(1))
    send_and_export(record("Key", id="int"), Decimal(2))
    with pytest.raises(errors.SchemaDiffersError, match=r"\(in a header\) and .* \(in a header\)"):
        send_and_export(record("Key", id="int", region=("string", {"default": ""})), Decimal(3))

    assert [row["value"]["price"] for row in Delta(tmp_path).rows().to_pylist()] == [2]


def test_stream_stops_at_a_new_field_resumes_with_it_and_hides_the_password(spark, broker, topic, tmp_path, capsys):
    send(broker, topic, V1, {"id": 1, "price": Decimal("1.50")})
    broker.create_topic(f"{topic}_copy")
    options = options_of(broker, **{"basic.auth.user.info": "ann:hunter2"})

    def start():
        rows = spark.readStream.format("exactlog").options(**options, topics=topic, valueSchema="registry").load()
        fields = rows.select(*rows.columns[: rows.columns.index("_corrupt_record")])
        fields = fields.withColumn("price", sf.col("price").cast("decimal(9,2)"))
        writer = fields.writeStream.format("exactlog").option("checkpointLocation", str(tmp_path))
        return writer.options(**options, topic=f"{topic}_copy", txnAppId=topic, valueFormat="avro").start()

    query = start()
    try:
        query.processAllAvailable()
        send(broker, topic, V2, {"id": 2, "price": Decimal("2.2500"), "unit": "l"})
        with pytest.raises(StreamingQueryException) as raised:
            query.processAllAvailable()
        error = pipeline.explain(raised.value)
        assert (error.code, "'unit', 'seen'" in str(error), "Restart" in error.hint) == ("invalid-schema", True, True)
        query.stop()
        query = start()
        query.processAllAvailable()
        query.explain(extended=True)
        progress = str(query.recentProgress)
    finally:
        query.stop()
    copy = typed(spark, broker, f"{topic}_copy", **{"basic.auth.user.info": "ann:hunter2"})
    assert cells(copy.toArrow(), "id", "price", "unit") == [(1, Decimal("1.50"), None), (2, Decimal("2.25"), "l")]
    copy.explain(extended=True)
    assert "hunter2" not in capsys.readouterr().out + progress
    assert not any(b"hunter2" in path.read_bytes() for path in tmp_path.rglob("*") if path.is_file())


def test_rows_of_every_type_come_back_from_the_sink(spark, broker, topic):
    ddl = "f FLOAT, d DECIMAL(38,10), b BINARY, t TIMESTAMP, m MAP<STRING,DOUBLE>, s ARRAY<STRUCT<x:STRING,y:DATE>>"
    at = datetime(2024, 1, 15, 1, 2, 3, 4, tzinfo=UTC)
    row = (0.1, Decimal("1E-10"), b"\xff", at, {"a": float("inf"), "": None}, [("", at.date()), None])
    rows = spark.createDataFrame([row, (None,) * 6], ddl)
    arguments = {"bootstrap": broker.bootstrap_servers, "topic": topic, "registry": broker.registry_url}
    assert pipeline.write_exactly_once(rows, txn_app_id=topic, txn_version=0, value_format="avro", **arguments)
    back = typed(spark, broker, topic).select(*rows.columns)
    assert (back.schema, back.sort("f").collect()) == (rows.schema, rows.sort("f").collect())


def test_documented_examples_run(spark, tmp_path, monkeypatch, capfd):
    monkeypatch.chdir(tmp_path)
    with Broker(registry=True) as broker:
        monkeypatch.setenv("EXACTLOG_BOOTSTRAP", broker.bootstrap_servers)
        text = program(pieces("avro-and-protobuf.md")).replace("127.0.0.1:9092", broker.bootstrap_servers)
        (tmp_path / "page.py").write_text(text.replace("http://127.0.0.1:8080", broker.registry_url))
        names = runpy.run_path("page.py")
        assert missing_outputs(pieces("avro-and-protobuf.md"), capfd.readouterr().out) == []
        with names["registry"], names["producer"]:
            pass  # This closes their connections.
        assert typed(spark, broker, "totals").agg(sf.sum("total")).first()[0] == Decimal("12.50")
    assert Delta(tmp_path / "lake/orders").rows()["total"].to_pylist() == [Decimal("12.50")]
