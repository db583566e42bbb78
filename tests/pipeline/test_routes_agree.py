"""Generated rows of every type reach `sql`, the typed reads and the exports unchanged, from CSV, JSON and Parquet."""

import csv
import io
import json
import random
import struct
from base64 import b64decode, b64encode
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from functools import partial

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq
import pytest
from confluent_kafka import Producer
from deltalake import DeltaTable
from pyspark.sql.types import StructType

from exactlog import pipeline
from exactlog.cli.exit_codes import ExitCode
from exactlog.cli.main import main
from exactlog.pipeline.schema import arrow_schema
from exactlog.pipeline.typed.ddl import parse_fields
from exactlog.pipeline.typed.value_schema import ValueSchemaError
from exactlog.testing import Broker
from tests.support.export_targets import Delta, Iceberg, Parquet
from tests.unit.pipeline.typed.test_debezium import ROW, event

pytestmark = pytest.mark.peer

ROWS = 300
NULL = "\\N"
START = datetime(1, 1, 2, tzinfo=UTC)
TEXTS = ["", " ", "NA", "007", "2024-01-15", "12,50", 'a "b", c\nd', "é\u2028😀", "\\", "{}", "null"]
NESTED = pa.struct([("n", pa.int64()), ("prices", pa.list_(pa.decimal128(9, 2))), ("day", pa.date32())])


def integer(dice, bits):
    return dice.choice([0, -(2 ** (bits - 1)), 2 ** (bits - 1) - 1, dice.randrange(2 ** (bits - 1))])


def decimal(dice, precision, scale):
    return Decimal(f"{dice.choice('+-')}{dice.randrange(10 ** dice.randint(1, precision))}E-{scale}")


def double(dice):
    return dice.choice([dice.random(), 5e-324, 1.7976931348623157e308, float("-inf"), 10.0, dice.uniform(-1e20, 1e20)])


def instant(dice):
    return START + timedelta(microseconds=dice.randrange(9_998 * 365 * 86_400 * 10**6))


def nested(dice):
    return {"n": integer(dice, 64), "prices": [decimal(dice, 9, 2), None], "day": instant(dice).date()}


COLUMNS = {
    "small": ("INT", pa.int32(), lambda dice: integer(dice, 32)),
    "big": ("BIGINT", pa.int64(), lambda dice: integer(dice, 64)),
    "single": ("FLOAT", pa.float32(), lambda dice: struct.unpack("f", struct.pack("f", dice.random()))[0]),
    "real": ("DOUBLE", pa.float64(), double),
    "price": ("DECIMAL(12,2)", pa.decimal128(12, 2), lambda dice: decimal(dice, 12, 2)),
    "exact": ("DECIMAL(38,18)", pa.decimal128(38, 18), lambda dice: decimal(dice, 38, 18)),
    "flag": ("BOOLEAN", pa.bool_(), lambda dice: dice.random() < 0.5),
    "text": ("STRING", pa.string(), lambda dice: dice.choice(TEXTS)),
    "blob": ("BINARY", pa.binary(), lambda dice: b"\xff" + dice.randbytes(dice.randrange(5))),
    "day": ("DATE", pa.date32(), lambda dice: instant(dice).date()),
    "moment": ("TIMESTAMP", pa.timestamp("us", "UTC"), instant),
    "wall": ("TIMESTAMP_NTZ", pa.timestamp("us"), lambda dice: instant(dice).replace(tzinfo=None)),
    "part": ("STRUCT<n BIGINT, prices ARRAY<DECIMAL(9,2)>, day DATE>", NESTED, nested),
    "stock": ("MAP<STRING, DATE>", pa.map_(pa.string(), pa.date32()), lambda dice: [("é", instant(dice).date())]),
}
"""For each column: its DDL, its Arrow type, and a function that generates a value."""
SCALARS = [name for name, (_, data_type, _) in COLUMNS.items() if not pa.types.is_nested(data_type)]
MISFITS = [
    ("price", "12,50"),
    ("price", "1.005"),
    ("day", "2024-02-30"),
    ("moment", "1705312800000"),
    ("small", "1e10"),
]


def generate(dice, first_id, names):
    return [
        {"id": number}
        | {
            name: make(dice) if name in names and dice.random() < 0.9 else None
            for name, (_, _, make) in COLUMNS.items()
        }
        for number in range(first_id, first_id + ROWS)
    ]


def as_text(value):
    if isinstance(value, bytes):
        return b64encode(value).decode()
    return value.isoformat() if isinstance(value, date) else str(value)


def as_json(value):
    if isinstance(value, list) and value and isinstance(value[0], tuple):
        value = dict(value)
    if isinstance(value, dict):
        return "{" + ", ".join(f"{json.dumps(name)}: {as_json(member)}" for name, member in value.items()) + "}"
    if isinstance(value, list):
        return f"[{', '.join(map(as_json, value))}]"
    if value == float("-inf"):
        return '"-Infinity"'
    return str(value) if isinstance(value, Decimal) else json.dumps(value, default=as_text)


def write_parquet(path, rows):
    schema = pa.schema({"id": pa.int64()} | {name: data_type for name, (_, data_type, _) in COLUMNS.items()})
    pq.write_table(pa.Table.from_pylist(rows, schema), path)


def write_csv(path, rows):
    with path.open("w", encoding="utf-8", newline="") as file:
        cells = ([NULL if row[name] is None else as_text(row[name]) for name in ("id", *SCALARS)] for row in rows)
        csv.writer(file).writerows([["id", *SCALARS], *cells])


def from_printed(value, data_type):
    """Parse a cell that `sql` printed as JSON."""
    types = pa.types
    if value is None:
        return None
    if types.is_struct(data_type):
        return {field.name: from_printed(value[field.name], field.type) for field in data_type}
    if types.is_map(data_type):
        return [(name, from_printed(item, data_type.item_type)) for name, item in value.items()]
    if types.is_list(data_type):
        return [from_printed(item, data_type.value_type) for item in value]
    parsers = [
        (types.is_floating, float),
        (types.is_decimal, lambda number: Decimal(str(number))),
        (types.is_binary, lambda encoded: b64decode(encoded["base64"])),
        (types.is_date, date.fromisoformat),
        (types.is_timestamp, datetime.fromisoformat),
    ]
    return next((parse(value) for is_kind, parse in parsers if is_kind(data_type)), value)


def rows_by_route(spark, broker, folder, capfd, *, schema, nulls):
    """Return the rows and the corrupt mark of each, as every route gives them."""
    names = ["id", *COLUMNS, "_corrupt_record"]
    arguments = {"bootstrap": broker.bootstrap_servers, "topics": ["rows"], "schema": schema, "nulls": nulls}
    options = {"bootstrap": broker.bootstrap_servers, "valueSchema": schema} | (
        {"nullValue": nulls[0]} if nulls else {}
    )
    pipeline.export_delta(spark, **arguments, target=folder / "nested")
    pipeline.export_delta(spark, **arguments, target=folder / "flat", flatten=True)
    pipeline.export_iceberg(spark, **arguments, target=folder / "iceberg", flatten=True)
    tables = {
        "read": spark.read.format("exactlog").options(**options).load().toArrow(),
        "flat Delta": DeltaTable(folder / "flat").to_pyarrow_dataset().to_table(),
        "Iceberg": Iceberg(folder / "iceberg").rows(),
    }
    tables["Arrow"] = pipeline.read_arrow(**arguments, flatten=True).read_all()
    assert tables["Arrow"].equals(tables["read"])
    found = {route: table.select(names).to_pylist() for route, table in tables.items()}
    found["Delta"] = [
        row | row["value"] for row in DeltaTable(folder / "nested").to_pyarrow_dataset().to_table().to_pylist()
    ]
    capfd.readouterr()
    flags = ["--schema", schema, *(f"--null={each}" for each in nulls)]
    assert main(["-b", broker.bootstrap_servers, "pipeline", "sql", "SELECT * FROM rows", *flags]) == 0
    printed = capfd.readouterr()
    found["sql"] = [
        row | {name: from_printed(row[name], data_type) for name, (_, data_type, _) in COLUMNS.items()}
        for row in json.loads(printed.out)
    ]
    return {
        route: [
            {name: row[name] for name in names[:-1]} | {"is_corrupt": row["_corrupt_record"] is not None}
            for row in sorted(rows, key=lambda row: row["id"])
        ]
        for route, rows in found.items()
    }


@pytest.fixture
def broker():
    with Broker() as running:
        running.create_topic("rows", partitions=2)
        yield running


def load(broker, source, *options):
    assert (
        main(["-b", broker.bootstrap_servers, "pipeline", "load", str(source), "rows", "--key-field", "id", *options])
        == 0
    )


@pytest.mark.parametrize(("seed", "options"), [(1, []), (2, ["--master", "local[2]"])])
def test_stated_schema_gives_the_true_rows_on_every_route(spark, broker, tmp_path, capfd, *, seed, options):
    dice, files = random.Random(seed), tmp_path / "files"
    files.mkdir()
    in_csv, in_json, in_parquet = (
        generate(dice, n * ROWS, names) for n, names in enumerate((SCALARS, COLUMNS, COLUMNS))
    )
    expected = [row | {"is_corrupt": False} for row in (*in_csv, *in_json, *in_parquet)]
    for row, (name, text) in zip(dice.sample(in_csv + in_json, 2 * len(MISFITS)), MISFITS * 2, strict=True):
        row[name] = text
        expected[row["id"]] |= {name: None, "is_corrupt": True}
    write_csv(files / "a.csv", in_csv)
    (files / "b.jsonl").write_text("\n".join(map(as_json, in_json)), encoding="utf-8")
    write_parquet(files / "c.parquet", in_parquet)
    load(broker, files, *options)
    schema = ", ".join(["id BIGINT", *(f"{name} {ddl}" for name, (ddl, _, _) in COLUMNS.items())])

    for route, rows in rows_by_route(spark, broker, tmp_path, capfd, schema=schema, nulls=[NULL]).items():
        assert rows == expected, route


def test_types_of_a_parquet_file_are_inferred_on_every_route(spark, broker, tmp_path, capfd):
    written = generate(random.Random(3), 0, COLUMNS)
    write_parquet(tmp_path / "a.parquet", written)
    load(broker, tmp_path / "a.parquet")

    for route, rows in rows_by_route(spark, broker, tmp_path, capfd, schema="infer", nulls=[]).items():
        assert rows == [row | {"is_corrupt": False} for row in written], route
    assert DeltaTable(tmp_path / "flat").to_pyarrow_dataset().to_table()["price"].type == pa.decimal128(12, 2)


@pytest.mark.parametrize("route", ["file", "sink", "sorted sink", "save"])
def test_dataframe_keeps_its_types_through_a_topic(spark, broker, tmp_path, route):
    written = [row | {"flag": None} for row in generate(random.Random(4), 0, COLUMNS)]
    write_parquet(tmp_path / "a.parquet", written)
    rows = spark.read.parquet(str(tmp_path / "a.parquet"))
    where = {"bootstrap": broker.bootstrap_servers, "topic": "rows"}
    if route == "file":
        rows.write.parquet(str(tmp_path / "by-spark"))
        load(broker, tmp_path / "by-spark")
    elif route == "save":
        rows.write.format("exactlog").options(**where, valueFormat="json").mode("append").save()
    else:
        order_by = ["id"] if route == "sorted sink" else []
        pipeline.write_exactly_once(rows, **where, txn_app_id="a", txn_version=0, key_column="id", order_by=order_by)

    found = pipeline.read_arrow(bootstrap=broker.bootstrap_servers, flatten=True).read_all()

    assert found.sort_by("id").select(["id", *COLUMNS]).to_pylist() == written
    assert found["flag"].type == pa.bool_()


def test_ddl_gives_the_same_types_with_and_without_spark(spark):
    ddl = (
        "a BYTE, b Short, c integer, d LONG, e REAL, f DEC, g NUMERIC( 7 ), h TIMESTAMP_LTZ COMMENT 'x, <y', "
        "`i ``j` MAP<STRING, ARRAY<STRUCT<`k:l`: DECIMAL(9, 2) COMMENT 'z', m DATE>>>, n STRUCT<>"
    )

    assert pa.schema(parse_fields(ddl)) == arrow_schema(StructType.fromDDL(ddl))


@pytest.mark.quick
def test_export_and_sql_mark_and_report_a_decimal_comma(spark, broker, tmp_path, capfd, caplog):
    (tmp_path / "a.csv").write_text('id;price;note\n1;12,50;\n2;5;"a, ""b"""\n')
    load(broker, tmp_path / "a.csv")
    schema, query = "id INT, price DECIMAL(12,2), note STRING", "SELECT price, note FROM rows ORDER BY id"

    report = pipeline.export_delta(spark, bootstrap=broker.bootstrap_servers, target=tmp_path / "t", schema=schema)
    capfd.readouterr()
    code = main(["-b", broker.bootstrap_servers, "pipeline", "sql", query, "--schema", schema, "-o", "csv"])

    printed = capfd.readouterr().out
    assert (code, printed) == (0, 'price,note\n,""\n5.00,"a, ""b"""\n')
    assert list(csv.reader(io.StringIO(printed)))[2] == ["5.00", 'a, "b"']
    prices = {
        row["id"]: row["price"]
        for row in DeltaTable(tmp_path / "t").to_pyarrow_dataset().to_table()["value"].to_pylist()
    }
    assert (report.corrupt, prices) == (1, {1: None, 2: 5})
    warnings = [message for message in caplog.messages if message.startswith("1 value(s)")]
    assert ["12,50" in message and "--decimal-comma" in message for message in warnings] == [True, True]


def produce(broker, *records):
    producer = Producer({"bootstrap.servers": broker.bootstrap_servers})
    for key, value in records:
        producer.produce("rows", value, key=key)
    assert producer.flush(60) == 0


@pytest.mark.parametrize("flatten", [False, True])
@pytest.mark.parametrize("kind", ["delta", "upsert", "iceberg"])
def test_inferred_column_widens_without_losing_a_stored_digit(spark, broker, tmp_path, *, kind, flatten):
    export = pipeline.export_iceberg if kind == "iceberg" else partial(pipeline.export_delta, upsert=kind == "upsert")
    steps = [
        b'{"id": 0, "n": 10, "big": 9007199254740993}',
        b'{"id": 1, "n": 10.5, "big": 0.25, "late": "x"}',
        b'{"id": 2, "n": 12345678901234567.89%s}' % (b', "big": "unknown"' if kind == "upsert" else b""),
    ]
    corrupt = []
    for number, value in enumerate(steps):
        produce(broker, (b"%d" % number, value))
        report = export(spark, bootstrap=broker.bootstrap_servers, target=tmp_path, schema="infer", flatten=flatten)
        corrupt.append(report.corrupt)

    rows = (Iceberg if kind == "iceberg" else Delta)(tmp_path).rows().to_pylist()
    values = [row if flatten else row["value"] for row in rows]
    assert sorted((row["id"], row["n"], row["big"], row["late"]) for row in values) == [
        (0, 10, 9007199254740993, None),
        (1, Decimal("10.5"), Decimal("0.25"), "x"),
        (2, Decimal("12345678901234567.89"), None, None),
    ]
    assert corrupt == [0, 0, kind == "upsert"]


@pytest.mark.parametrize(
    ("kind", "value", "values", "as_stated"),
    [(Parquet, 12.5, [10, 12.5], None), (Delta, "01067", ["10", "01067"], 1067), (Iceberg, "x", ["10", "x"], None)],
)
def test_export_stops_if_an_inferred_column_cannot_widen_and_its_hint_continues(
    spark, broker, tmp_path, *, kind, value, values, as_stated
):
    old, new = kind(tmp_path / "old"), kind(tmp_path / "new")
    export = partial(kind.run, spark, bootstrap=broker.bootstrap_servers, flatten=True)
    broker.produce("rows", {"n": 10}, key="a")
    export(target=old.address)
    broker.produce("rows", {"n": value}, key="a")

    with pytest.raises(ValueSchemaError, match="field n has") as raised:
        export(target=old.address)
    assert old.rows()["n"].to_pylist() == [10]
    export(target=new.address)
    report = export(target=old.address, schema=raised.value.hint.split("'")[1])

    assert new.rows().sort_by("_offset")["n"].to_pylist() == values
    assert old.rows().sort_by("_offset")["n"].to_pylist() == [10, as_stated]
    assert report.corrupt == (as_stated is None)


def test_upsert_of_change_events_mirrors_the_source_table(spark, broker, tmp_path):
    def change(op, number, **fields):
        row = ROW | {"id": number, **fields}
        return b"%d" % number, event(op, **{"before" if op == "d" else "after": row}, has_schema=True)

    arguments = ["-b", broker.bootstrap_servers, "pipeline", "export", "--target", str(tmp_path), "--upsert"]
    steps = [
        [change("r", number) for number in range(4)],
        [change("u", 0, born=19737), change("d", 1), change("d", 2), (b"2", None), change("u", 3, price="?")],
    ]
    for records in steps:
        produce(broker, *records)
        assert main([*arguments, "--flatten", "--unwrap", "debezium"]) == 0

    produce(broker, change("d", 0))
    assert main([*arguments, "--flatten"]) == ExitCode.CONFLICT, "a run without --unwrap would corrupt the mirror"

    table = DeltaTable(tmp_path)
    assert table.to_pyarrow_dataset().to_table(columns=["id", "born", "price"]).sort_by("id").to_pylist() == [
        {"id": 0, "born": date(2024, 1, 15), "price": Decimal("-12.50")},
        {"id": 3, "born": date(1969, 12, 31), "price": None},
    ]
    assert table.to_pyarrow_dataset().to_table().sort_by("id")["_corrupt_record"].to_pylist() == [None, steps[1][-1][1]]
    assert table.to_pyarrow_dataset().to_table(filter=pc.field("born") > date(2000, 1, 1))["id"].to_pylist() == [0]
    assert max(pa.table(table.get_add_actions(flatten=True))["max.born"].to_pylist()) == date(2024, 1, 15)
