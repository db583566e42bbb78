"""Typed reads, writes, queries and exports in a real session."""

import json
import re
from datetime import UTC, date, datetime
from decimal import Decimal
from functools import partial

import pytest
from confluent_kafka import Producer, TopicPartition
from confluent_kafka.admin import AdminClient
from deltalake import DeltaTable

from exactlog.cli.main import main
from exactlog.pipeline import export_delta, register_tables, write_exactly_once
from exactlog.pipeline.export.run import driver
from exactlog.pipeline.read import inference
from exactlog.pipeline.read.lost_records import LostRange
from exactlog.pipeline.typed.value_schema import ValueSchemaError
from exactlog.testing import Broker
from tests.peers.toolchain import PROJECT
from tests.support.export_targets import Delta
from tests.support.waiting import wait_until
from tests.support.written_topics import committed_in

pytestmark = pytest.mark.peer


@pytest.fixture
def broker():
    with Broker() as running:
        running.create_topic("orders")
        yield running


def produce(broker, *values, key=None):
    producer = Producer({"bootstrap.servers": broker.bootstrap_servers})
    for value in values:
        producer.produce("orders", json.dumps(value).encode() if isinstance(value, dict) else value, key=key)
    assert producer.flush(30) == 0


def delete_before(broker, offset):
    admin = AdminClient({"bootstrap.servers": broker.bootstrap_servers})
    next(iter(admin.delete_records([TopicPartition("orders", 0, offset)]).values())).result(30)


def exported(target, column="value"):
    return DeltaTable(target).to_pyarrow_dataset().to_table().sort_by("offset")[column].to_pylist()


@pytest.mark.quick
def test_typed_rows_survive_a_write_and_a_read(spark, broker):
    rows = spark.sql(
        "SELECT id, 'é' AS offset, 1.10 AS price, DATE'2024-02-29' AS day, TIMESTAMP'2024-01-01 00:00:00.000001' AS at,"
        " map('a', array(id)) AS tags, named_struct('x', 1.0D) AS inner FROM range(3)"
    )
    where = {"bootstrap": broker.bootstrap_servers, "topic": "orders"}
    write_exactly_once(rows, **where, txn_app_id="a", txn_version=0, key_column="id", order_by=["id"])
    produce(broker, b"no json")

    schema = rows.schema.simpleString()
    read = spark.read.format("exactlog").options(bootstrap=broker.bootstrap_servers, valueSchema=schema).load()
    *good, bad = read.toArrow().to_pylist()

    assert [(row["id"], row["key"], row["_offset"]) for row in good] == [(n, b"%d" % n, n) for n in range(3)]
    assert [good[1][name] for name in rows.columns[1:]] == [
        "é",
        Decimal("1.10"),
        date(2024, 2, 29),
        datetime(2024, 1, 1, 0, 0, 0, 1, UTC),
        [("a", [1])],
        {"x": 1.0},
    ]
    assert (bad["id"], bad["_corrupt_record"]) == (None, b"no json")


def test_inferred_stream_is_written_as_typed_rows(spark, broker, tmp_path):
    produce(broker, {"id": 1, "item": "tea"}, {"id": 2})
    where = {"bootstrap": broker.bootstrap_servers}
    stream = spark.readStream.format("exactlog").options(**where, topics="orders", valueSchema="infer").load()

    writer = stream.select("id", "item").writeStream.format("exactlog").trigger(availableNow=True)
    options = {"topic": "copy", "txnAppId": "copy", "keyColumn": "item", "checkpointLocation": str(tmp_path)}
    writer.options(**where, **options).start().awaitTermination()

    assert [(each.record.key, each.record.value) for each in committed_in(broker.bootstrap_servers, "copy")[0]] == [
        (b"tea", b'{"id":1,"item":"tea"}'),
        (None, b'{"id":2,"item":null}'),
    ]


def test_views_and_exports_agree_on_quoted_numbers(spark, broker, tmp_path):
    produce(broker, {"n": "7", "ok": "true"}, {"n": 8, "ok": False}, {"n": ""}, {"n": "NA", "ok": True}, {"n": 1.5})
    expected = [(7, True, False), (8, False, False), (None, None, False), (None, True, True), (None, None, True)]

    register_tables(spark, path=broker.data_dir, value_schema={"orders": "n INT, ok BOOLEAN"}, prefix="typed_")
    report = export_delta(spark, path=broker.data_dir, target=tmp_path, schema="n INT, ok BOOLEAN")

    found = spark.sql("SELECT n, ok, _corrupt_record IS NOT NULL FROM typed_orders").collect()
    pairs = zip(exported(tmp_path), exported(tmp_path, "_corrupt_record"), strict=True)
    assert [tuple(row) for row in found] == [(*value.values(), bad is not None) for value, bad in pairs] == expected
    assert report.corrupt == 2


def test_sql_prints_typed_rows_and_escapes_control_characters(spark, broker, capfd):
    produce(broker, {"id": 10, "item": "\x1b[2J", "timestamp": "w"}, {"id": 9, "timestamp": "x"}, b"\xff")
    query = "SELECT id, id, item, timestamp, _corrupt_record, 1.5 AS d FROM Orders ORDER BY offset"

    def run(*arguments):
        return main(["-b", broker.bootstrap_servers, "pipeline", "sql", *arguments]), capfd.readouterr()

    code, printed = run(query)
    assert (code, [list(row.values()) for row in json.loads(printed.out)]) == (
        0,
        [
            [10, 10, "\x1b[2J", "w", None, 1.5],
            [9, 9, None, "x", None, 1.5],
            [None, None, None, None, {"base64": "/w=="}, 1.5],
        ],
    )
    code, printed = run("SELECT item FROM orders", "--schema", "orders=item STRING", "-o", "table")
    assert (code, printed.out.split()) == (0, ["ITEM", "\\x1b[2J", "-", "-"])
    code, printed = run("SELECT * FROM oders")
    assert code != 0
    assert "orders" in json.loads(printed.err.splitlines()[-1])["error"]["hint"]


def test_following_upsert_adds_fields_and_applies_tombstones(spark, broker, tmp_path):
    steps = [
        lambda: [produce(broker, {"id": 1, "color": None}, key=key) for key in (b"a", b"b")],
        lambda: [produce(broker, {"id": 2, "color": "red"}, key=b"a"), produce(broker, None, key=b"b")],
    ]
    commits = []

    def progress(line):
        if line.startswith("wave"):
            commits.append(exported(tmp_path))
        if line.startswith(("to export", "wave")) and steps:  # The topic is still empty in the first pass.
            steps.pop(0)()

    report = export_delta(
        spark,
        bootstrap=broker.bootstrap_servers,
        target=tmp_path,
        schema="infer",
        upsert=True,
        follow=True,
        interval_s=0,
        progress=progress,
        is_stopping=lambda: len(commits) == 2,
    )

    assert commits == [[{"id": 1}, {"id": 1}], [{"id": 2, "color": "red"}]]
    assert (report.rows, report.offset_lag, report.is_stopped) == (4, 0, True)


@pytest.mark.quick
def test_following_export_waits_for_a_value_to_infer_from(spark, broker, tmp_path, monkeypatch, caplog):
    produce(broker, b"text", None)
    arguments = {"bootstrap": broker.bootstrap_servers, "target": tmp_path / "lake", "schema": "infer"}
    later, scanned, lines, scan = [{"id": 1}, {"id": None}], [], [], inference.scan_fields

    def scan_and_produce(session, options, tasks):
        scanned.extend((piece.start_offset, piece.end_offset) for task in tasks for piece in task)
        assert not arguments["target"].exists()
        if later:
            produce(broker, later.pop())
        return scan(session, options, tasks)

    with pytest.raises(ValueSchemaError):
        export_delta(spark, **arguments)
    stopped = export_delta(spark, **arguments, follow=True, is_stopping=lambda: True)
    monkeypatch.setattr(inference, "scan_fields", scan_and_produce)
    caplog.clear()
    report = export_delta(
        spark,
        **arguments,
        follow=True,
        interval_s=0,
        progress=lines.append,
        is_stopping=lambda: any(line.startswith("wave") for line in lines),
    )

    assert (stopped.rows, stopped.offset_lag, stopped.target_version) == (0, 2, None)
    assert scanned == [(0, 2), (2, 3), (3, 4)]
    assert caplog.text.count("waits for a value") == 1
    assert (report.rows, report.offset_lag, report.corrupt) == (4, 0, 1)
    assert exported(arguments["target"])[2:] == [{"id": None}, {"id": 1}]
    assert exported(arguments["target"], "_corrupt_record") == [b"text", None, None, None]


def test_waiting_export_infers_from_the_values_that_it_waited_past(spark, broker, tmp_path, monkeypatch):
    produce(broker, {"id": []})
    target, later, lines, scan = tmp_path / "lake", [{"id": 1}], [], inference.scan_fields

    def scan_and_produce(*arguments):
        if later:
            produce(broker, later.pop())
        return scan(*arguments)

    monkeypatch.setattr(inference, "scan_fields", scan_and_produce)
    report = export_delta(
        spark,
        bootstrap=broker.bootstrap_servers,
        target=target,
        schema="infer",
        follow=True,
        interval_s=0,
        progress=lines.append,
        is_stopping=lambda: any(line.startswith("wave") for line in lines),
    )

    assert (report.corrupt, exported(target)) == (0, [{"id": "[]"}, {"id": "1"}])


def test_export_reports_records_deleted_under_its_tasks_once(spark, broker, tmp_path, monkeypatch):
    produce(broker, b"a", b"b", b"c")
    arguments = {"bootstrap": broker.bootstrap_servers, "target": tmp_path}
    write = driver.Export._write
    monkeypatch.setattr(driver.Export, "_write", lambda *given: delete_before(broker, 2) or write(*given))

    first = export_delta(spark, **arguments, accept_loss=True)
    produce(broker, b"d")
    delete_before(broker, 4)
    second = export_delta(spark, **arguments, accept_loss=True)

    assert (first.lost, second.lost) == ((LostRange("orders", 0, 0, 2),), (LostRange("orders", 0, 3, 4),))
    assert export_delta(spark, **arguments).lost == ()
    assert exported(tmp_path) == [b"c"]


@pytest.mark.parametrize("order_by", [(), ["id"]])
def test_timestamp_column_lets_a_read_select_by_event_time(spark, broker, caplog, order_by):
    assert main(["topic", "alter", "orders", "-c", "retention.ms=7d", "-b", broker.bootstrap_servers]) == 0
    rows = spark.sql("SELECT id, date_add(DATE'2024-01-01', int(id * 2 % 5)) AS day FROM range(5)")
    where = {"bootstrap": broker.bootstrap_servers, "topic": "orders"}

    write_exactly_once(rows, **where, txn_app_id="a", txn_version=0, timestamp_column="day", order_by=order_by)

    period = {"since": "2024-01-02T00:00:00Z", "until": "2024-01-04T00:00:00Z", "valueSchema": "id BIGINT"}
    read = spark.read.format("exactlog").options(bootstrap=broker.bootstrap_servers, **period).load()
    assert sorted(row.id for row in read.collect()) == [1, 3]
    assert "5 row(s) written to topic orders" in caplog.text


def test_hint_about_two_spellings_keeps_both_values_in_the_same_table(spark, broker, tmp_path):
    export = partial(export_delta, spark, bootstrap=broker.bootstrap_servers, target=tmp_path)
    produce(broker, {"net total": 10})
    export(flatten=True)
    produce(broker, {"Net Total": 20}, {"net total": 30})
    with pytest.raises(ValueSchemaError) as raised:
        export(flatten=True)
    both = ", ".join(re.findall(r"get_json_object\(.*?'\)", raised.value.hint))

    export(transform=f"SELECT bigint(coalesce({both})) AS `net total`, date(timestamp) AS record_date FROM records")

    assert sorted(Delta(tmp_path).rows()["net total"].to_pylist()) == [10, 20, 30]


def test_documented_query_for_two_spellings_fills_the_columns_that_readers_filter_by(spark, broker, tmp_path):
    (query,) = re.findall(r"```sql\n(.*?)```", (PROJECT / "docs/reference/typed-values.md").read_text(), re.DOTALL)
    export = partial(export_delta, spark, bootstrap=broker.bootstrap_servers, target=tmp_path)
    produce(broker, {"id": 1, "total": 10})
    export(flatten=True)
    produce(broker, {"id": 2, "Total": 20})

    export(transform=query)

    rows = Delta(tmp_path).rows().sort_by("id")
    assert rows["total"].to_pylist() == [10, 20]
    assert not any(rows[name].null_count for name in ("record_date", "_is_deleted", "_offset", "_timestamp"))


def test_read_stream_and_transformed_export_mark_another_spelling(spark, broker, tmp_path, caplog):
    source = {"bootstrap": broker.bootstrap_servers, "valueSchema": "total INT"}
    produce(broker, {"total": 10}, {"Total": 20})
    marked = "total", "_corrupt_record IS NOT NULL AS is_marked"

    rows = spark.read.format("exactlog").options(**source).load().selectExpr(*marked)
    assert {tuple(row) for row in rows.collect()} == {(10, False), (None, True)}
    wait_until(lambda: "spells it 'Total'" in caplog.text)
    stream = spark.readStream.format("exactlog").options(**source).load().selectExpr(*marked)
    stream.writeStream.format("memory").queryName("spelled").trigger(availableNow=True).start().awaitTermination()
    assert {tuple(row) for row in spark.table("spelled").collect()} == {(10, False), (None, True)}
    query = "SELECT value.total FROM records"
    report = export_delta(
        spark, bootstrap=broker.bootstrap_servers, target=tmp_path, schema="total INT", transform=query
    )

    assert (report.rows, report.corrupt) == (2, 1)


def test_field_of_some_records_fails_only_the_queries_of_its_view_and_a_new_stream(spark, broker, tmp_path):
    def run_stream(checkpoint):
        rows = spark.readStream.format("exactlog").load(**options, valueSchema="infer", startingOffsets="earliest")
        writer = rows.writeStream.format("noop").trigger(availableNow=True)
        (query := writer.start(checkpointLocation=str(tmp_path / checkpoint))).awaitTermination()
        return sum(each["numInputRows"] for each in query.recentProgress)

    options = {"bootstrap": broker.bootstrap_servers, "topics": "orders"}
    broker.produce("shops", {"key": "north"})
    produce(broker, {"n": 1})
    assert run_stream("old") == 1
    produce(broker, {"n": 2, "key": "test"})

    register_tables(spark, bootstrap=broker.bootstrap_servers, value_schema="infer")

    assert spark.sql("SELECT key FROM shops").first()[0] == "north"
    with pytest.raises(Exception, match="only some values have the field key"):
        spark.sql("SELECT key FROM orders").collect()
    assert run_stream("old") == 1
    with pytest.raises(Exception, match="only some values have the field key"):
        run_stream("new")
