"""Exports with a function or a query between the log and the table."""

import json
import re
from functools import partial

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from deltalake import write_deltalake
from pyspark.sql import functions as sf

from exactlog.cli.main import main
from exactlog.errors import ExactlogError, InvalidOptionError, SchemaDiffersError, TableRuleError, TargetError
from exactlog.log import open_partition
from exactlog.pipeline import export_delta, load_files, read_arrow
from exactlog.pipeline.typed.value_schema import ValueSchemaError
from exactlog.testing import Broker
from tests.support.export_targets import KINDS, Delta

pytestmark = pytest.mark.peer

SCHEMA = "id INT, shop STRING, total INT"


def append(log, *values):
    with open_partition(log) as table:
        table.append([json.dumps(value).encode() for value in values])


def cells(kind, *names):
    return [tuple(row.values()) for row in kind.rows().sort_by("id").select(names).to_pylist()]


@pytest.fixture
def log(tmp_path):
    path = tmp_path / "topic=orders-part=0"
    append(path, {"id": 1, "shop": "a", "total": 50}, {"id": 2, "shop": "b", "total": 150, "card": "4111"})
    return path


@pytest.fixture
def export(spark, log, tmp_path):
    return partial(export_delta, spark, path=log, target=tmp_path / "lake", schema=SCHEMA, flatten=True)


@pytest.mark.parametrize("name", KINDS)
def test_changed_query_affects_only_new_records_and_keeps_the_inferred_types(spark, log, tmp_path, name):
    kind = KINDS[name](tmp_path / "lake")
    run = partial(kind.run, spark, path=log, target=kind.address, flatten=True)
    query = "SELECT id, right(card, 2) AS card, total FROM records WHERE total > 100;"
    assert run(transform=query).rows == 1
    assert kind.rows().column_names[:3] == ["id", "card", "total"]
    append(log, {"id": 3, "total": "lots"})
    with pytest.raises(ValueSchemaError, match="field total") as raised:
        run(transform=query)
    _, same_types = re.findall("'(`.*?)'", raised.value.hint)
    report = run(transform=query, schema=same_types)
    assert (report.rows, report.corrupt, report.batches) == (0, 1, 1)
    append(log, {"id": 4, "total": 1, "note": "new"})

    assert run(transform="SELECT id, note, int(total) AS total FROM records").rows == 1

    assert cells(kind, "id", "card", "total") == [(2, "11", 150), (4, None, 1)]
    if name != "parquet":  # Its reader takes the columns of the first file.
        assert cells(kind, "note") == [(None,), ("new",)]
    with pytest.raises(SchemaDiffersError, match="total"):
        run(transform="SELECT id, string(total) AS total FROM records")


def test_inferred_number_widens_and_text_stops_the_export_until_the_transform_converts_it(export, log, tmp_path):
    query = "SELECT id, total FROM records WHERE total > 100"
    export(schema="infer", transform=query)
    append(log, {"id": 3, "total": 100.5})
    export(schema="infer", transform=query)
    append(log, {"id": 4, "total": "1,250.00"})
    with pytest.raises(ValueSchemaError, match="field total") as raised:
        export(schema="infer", transform=query)
    with_text, _ = re.findall("'(`.*?)'", raised.value.hint)

    export(schema=with_text, transform="SELECT id, double(replace(total, ',')) AS total FROM records")

    assert cells(Delta(tmp_path / "lake"), "id", "total") == [(2, 150), (3, 100.5), (4, 1250)]


@pytest.mark.parametrize("name", [pytest.param("delta", marks=pytest.mark.quick), "iceberg"])
def test_function_joins_an_aggregated_lookup_into_a_table_that_had_no_transform(spark, log, tmp_path, name):
    kind = KINDS[name](tmp_path / "lake")
    run = partial(kind.run, spark, path=log, target=kind.address, schema=SCHEMA, flatten=True)
    shops = spark.sql("SELECT shop, count(*) AS staff FROM VALUES ('a'), ('a') AS t(shop) GROUP BY shop")
    run()
    append(log, {"id": 3, "shop": "a", "total": 1}, {"id": 4, "shop": "z", "total": 2})

    report = run(transform=lambda rows: rows.join(shops, "shop", "left").withColumn("total", rows.total / 2))

    assert cells(kind, "total", "staff", "_offset") == [(50, None, 0), (150, None, 1), (0.5, 2, 2), (1, None, 3)]
    assert [part.rows for part in report.partitions] == [2]


@pytest.mark.parametrize("partition", ["_log_partition", "bigint(_log_partition) AS _log_partition"])
def test_copied_table_is_rejected_if_the_query_keeps_the_positions_and_the_timestamp(export, tmp_path, partition):
    query = f"SELECT id, _topic, {partition}, _offset, _timestamp FROM records"
    export(transform=query)
    copy = Delta(tmp_path / "copy")
    write_deltalake(copy.address, Delta(tmp_path / "lake").rows())

    with pytest.raises(TargetError, match="offset 0 of topic orders"):
        export(transform=query, target=copy.address)

    assert cells(copy, "id") == [(1,), (2,)]


@pytest.mark.parametrize(
    ("time", "warnings"),
    [(", _timestamp", 0), ("", 1), (", date_trunc('year', _timestamp) AS _timestamp", 1)],
    ids=["kept", "dropped", "changed"],
)
def test_rows_of_another_cluster_are_accepted_after_a_query(export, tmp_path, caplog, time, warnings):
    query = f"SELECT id, _topic, _log_partition, _offset{time} FROM records"
    export(transform=query)
    table = Delta(tmp_path / "filled by another program")
    write_deltalake(table.address, Delta(tmp_path / "lake").rows())
    other_log = tmp_path / "other" / "topic=orders-part=0"
    append(other_log, {"id": 3})

    export(transform=query, target=table.address, path=other_log)

    assert cells(table, "id", "_offset") == [(1, 0), (2, 1), (3, 0)]
    assert caplog.text.count("has rows but no progress") == warnings
    assert "delete" not in caplog.text


def test_copied_table_gets_a_warning_if_the_query_drops_the_positions(export, tmp_path, caplog):
    query = "SELECT id FROM records"
    export(transform=query)
    copy = Delta(tmp_path / "copy")
    write_deltalake(copy.address, Delta(tmp_path / "lake").rows())

    export(transform=query, target=copy.address)

    assert caplog.text.count("has rows but no progress") == 1


@pytest.mark.parametrize(
    ("query", "partitions", "count"),
    [
        ("SELECT * FROM records WHERE offset = 1 -- the last", ["date"], 1),
        ("SELECT offset, timestamp, date + 1 AS date FROM records", [], 2),
        ("WITH r AS (SELECT offset FROM records) TABLE r UNION ALL SELECT explode(array(1, 2)) FROM r", [], 6),
        ("SELECT offset FROM records WHERE offset IN (SELECT max(id) FROM range(2))", [], 1),
    ],
)
def test_command_partitions_by_date_only_if_the_query_keeps_it(
    spark, log, tmp_path, capfd, *, query, partitions, count
):
    assert main(["pipeline", "export", "--path", str(log), "--target", str(tmp_path / "t"), "--sql", query]) == 0

    table = Delta(tmp_path / "t")
    assert (table.table().metadata().partition_columns, table.rows().num_rows) == (partitions, count)
    assert json.loads(capfd.readouterr().out)["partitions"][0]["rows"] == 2


@pytest.mark.parametrize(
    "transform",
    [
        "SELECT shop, sum(total) FROM records GROUP BY shop",
        "SELECT id, rank() OVER (ORDER BY total) FROM records",
        "SELECT DISTINCT shop FROM records",
        "SELECT * FROM records LIMIT 1",
        "SELECT id FROM records WHERE total IN (SELECT id FROM records)",
        "SELECT a.id FROM records a JOIN records b USING (shop)",
        "SELECT id FROM records RIGHT JOIN range(3) USING (id)",
        "SELECT id FROM records UNION ALL SELECT 1",
        lambda rows: rows.dropDuplicates(["id"]),
        lambda rows: rows.withColumn("count", sf.lit(rows.count())),
    ],
)
def test_step_across_records_is_rejected_and_the_sink_is_named(export, tmp_path, transform):
    with pytest.raises(InvalidOptionError, match="row by row") as raised:
        export(transform=transform)

    assert "exactly_once_sink" in raised.value.hint
    assert not (tmp_path / "lake").exists()


@pytest.mark.parametrize(
    ("arguments", "named"),
    [
        ({"transform": "SELECT totl FROM records"}, "totl"),
        ({"transform": "DROP TABLE records"}, "DROP TABLE"),
        ({"transform": "SELECT 1"}, "records"),
        ({"transform": "SELECT id, ID FROM records"}, "two columns"),
        ({"transform": "SELECT id, NULL AS nothing FROM records"}, "nothing"),
        ({"transform": lambda rows: rows.columns}, "DataFrame"),
        ({"transform": "TABLE records", "upsert": True}, "upsert"),
    ],
)
def test_invalid_transform_is_named_and_creates_no_table(export, tmp_path, arguments, named):
    with pytest.raises(InvalidOptionError, match=named):
        export(**arguments)

    assert not (tmp_path / "lake").exists()


@pytest.mark.parametrize(("shop", "named"), [("string(int(shop))", "cannot be cast"), ("''", "partition column")])
def test_query_that_fails_on_a_row_commits_nothing(export, tmp_path, shop, named):
    with pytest.raises(ExactlogError, match=named):
        export(transform=f"SELECT id, {shop} AS shop FROM records", partition_by=["shop"])

    export(transform="SELECT id, shop FROM records", partition_by=["shop"])
    assert cells(Delta(tmp_path / "lake"), "id", "shop") == [(1, "a"), (2, "b")]


def test_avro_that_tasks_loaded_is_transformed_in_two_runs_and_read_without_spark(spark, tmp_path):
    with Broker(registry=True) as broker:
        where = {"bootstrap": broker.bootstrap_servers, "registry": broker.registry_url}
        source = where | {"topics": ["orders"], "flatten": True}
        for number in (1, 2):
            pq.write_table(pa.table({"id": [number], "shop": ["a"]}), tmp_path / f"{number}.parquet")
            assert load_files(spark, tmp_path / "*.parquet", **where, topic="orders").records == 1
            export_delta(spark, **source, target=tmp_path / "t", transform="SELECT id, upper(shop) AS s FROM records")

        assert read_arrow(**source).read_all()["id"].to_pylist() == [1, 2]
    assert cells(Delta(tmp_path / "t"), "id", "s") == [(1, "A"), (2, "A")]


def test_outer_join_with_a_nested_lookup_column_keeps_times_in_another_session_zone(spark, export, log, tmp_path):
    query = "SELECT id, _timestamp, place FROM records LEFT JOIN (SELECT 1 id, struct(array(7) a) place) USING (id)"
    spark.conf.set("spark.sql.session.timeZone", "Asia/Tokyo")
    try:
        export(transform=query)
    finally:
        spark.conf.set("spark.sql.session.timeZone", "UTC")

    first, second = read_arrow(path=log).read_all()["timestamp"].to_pylist()
    assert cells(Delta(tmp_path / "lake"), "_timestamp", "place") == [(first, {"a": [7]}), (second, None)]


def test_untyped_null_takes_the_type_of_its_stored_column(export, log, tmp_path):
    export(transform="SELECT id, shop FROM records")
    append(log, {"id": 3, "shop": "c"})

    export(transform="SELECT id, NULL AS shop FROM records")

    assert cells(Delta(tmp_path / "lake"), "id", "shop") == [(1, "a"), (2, "b"), (3, None)]


def test_upsert_gets_past_a_constraint_with_a_corrected_record_instead_of_a_transform(export, tmp_path):
    table = Delta(tmp_path / "lake")
    with Broker() as broker:

        def upsert(total):
            broker.produce("orders", {"id": 1, "total": total}, key="1")
            export(path=None, bootstrap=broker.bootstrap_servers, upsert=True)

        upsert(1)
        table.table().alter.add_constraint({"positive": "total > 0"})
        with pytest.raises(TableRuleError) as raised:
            upsert(-1)
        upsert(2)

    assert "upsert" in raised.value.hint
    assert cells(table, "total") == [(2,)]


def test_inner_join_broadcasts_the_lookup_table_and_not_the_records(spark, export):
    plans = []

    def join(records):
        joined = records.join(spark.range(10_000).selectExpr("int(id) AS id", "string(id) AS name"), "id")
        plans.append(joined._jdf.queryExecution().sparkPlan().toString())
        return joined.select("id", "name")

    assert export(transform=join).rows == 2
    assert "BuildRight" in plans[-1]
