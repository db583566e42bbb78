"""Small micro-batches, which the driver writes itself, give the same results as those that tasks write."""

import json
import os
from operator import itemgetter

import pytest

from exactlog.core.model.errors import ExactlogError
from exactlog.pipeline import exactly_once_sink, read_arrow
from exactlog.pipeline.exactly_once import without_driver_writes
from exactlog.pipeline.write import small_batches
from exactlog.pipeline.write.small_batches import COLLECTED_BYTES_MAX, TASK_ROWS_MAX, collect_bounded, collect_if_small
from exactlog.testing import Broker
from tests.pipeline.test_sink import in_lines, run_available
from tests.support.waiting import wait_until

pytestmark = pytest.mark.peer

TYPED = [
    "value AS id",
    "timestamp_seconds(1e9 + int(value)) AS at",
    "timestamp_ntz'2020-03-29 02:30:00' AS naive",
    "if(value > 3, named_struct('on', date'2020-01-02', 'at', array(timestamp_seconds(5))), NULL) AS nested",
    "map('a', 1.50) AS prices",
    "binary(value) AS bytes",
    "float(NULL) AS fits",
]
RECORDS = [
    "value",
    "if(value > 9, value, NULL) AS key",
    "if(value = 1, 2, NULL) AS partition",
    "array(named_struct('name', 'a', 'value', binary(value))) AS headers",
]


@pytest.fixture
def broker():
    with Broker(config={"num.partitions": 3, "log.retention.ms": -1}, registry=True) as running:
        yield running


@pytest.fixture
def collected(monkeypatch):
    """The number of rows in each micro-batch that the driver tried to collect, or None if it was too large."""
    counts = []

    def counting(df, **named):
        rows = collect_if_small(df, **named)
        counts.append(None if rows is None else sum(map(len, rows)))
        return rows

    monkeypatch.setattr(small_batches, "collect_if_small", counting)
    return counts


@pytest.fixture
def in_berlin(spark):
    spark.conf.set("spark.sql.session.timeZone", "Europe/Berlin")
    yield
    spark.conf.set("spark.sql.session.timeZone", "UTC")


def stream_of(spark, folder, *micro_batches):
    """Add a file for each micro-batch, and return the stream of their lines in two tasks."""
    folder = folder / "input"
    folder.mkdir(parents=True, exist_ok=True)
    for number, lines in enumerate(micro_batches, start=len(list(folder.iterdir()))):
        file = folder / str(number)
        file.write_text("".join(f"{line}\n" for line in lines))
        os.utime(file, (1_000 + number, 1_000 + number))
    return in_lines(folder, spark).repartition(2, "value")


def write(rows, broker, folder, *, wrap=lambda sink: sink, **options):
    sink = exactly_once_sink(bootstrap=broker.bootstrap_servers, topic="out", txn_app_id=folder.name, **options)
    run_available(rows.writeStream.foreachBatch(wrap(sink)).option("checkpointLocation", str(folder / "checkpoint")))
    return records_in(broker)


def records_in(broker):
    return read_arrow(bootstrap=broker.bootstrap_servers, topics=["out"]).read_all().to_pylist()


@pytest.mark.parametrize("encoding", ["records", "json", "avro"])
def test_driver_writes_the_same_records_in_the_same_order(spark, broker, tmp_path, collected, *, encoding, request):
    columns, options = {
        "records": (RECORDS, {}),
        "json": ([*TYPED, "parse_json('[1]') AS `free text`", "NULL AS void"], {"key_column": "at"}),
        "avro": (TYPED, {"value_format": "avro", "registry": broker.registry_url, "timestamp_column": "at"}),
    }[encoding]
    if encoding == "json":
        request.getfixturevalue("in_berlin")
    rows = stream_of(spark, tmp_path, range(30), range(30)).selectExpr(*columns)

    records = write(rows, broker, tmp_path, **options)

    assert (collected, len(records)) == ([30], 60)
    compared = itemgetter("key", "value", "headers", *(["timestamp"] if "timestamp_column" in options else []))
    for partition in range(3):
        own = [compared(each) for each in records if each["partition"] == partition]
        assert own[: len(own) // 2] == own[len(own) // 2 :] != []


@pytest.mark.parametrize(
    "column",
    ["int(value) AS partition", "string(1 / (7 - int(value))) AS key", "failing(value) AS key"],
    ids=["encoder", "sql", "python"],
)
def test_driver_reports_the_same_error_and_commits_nothing(spark, broker, tmp_path, collected, column):
    def error_of(folder, *micro_batches):
        with pytest.raises(ExactlogError) as raised:
            write(stream_of(spark, folder, *micro_batches).selectExpr("value", column), broker, folder)
        return raised.value.code, str(raised.value), raised.value.hint

    spark.udf.register("failing", lambda value: str(1 / (7 - int(value))))

    assert error_of(tmp_path / "tasks", [1, 7]) == error_of(tmp_path / "driver", [0], [2], [1, 7])
    assert collected[0] == 1
    assert sorted(each["value"] for each in records_in(broker)) == [b"0", b"2"]


def test_state_survives_bursts_and_only_the_first_is_computed_twice(spark, broker, tmp_path, collected):
    ends = [2, 12, 12, 6_000, 6_001, 12_000]  # Each micro-batch repeats all earlier numbers.
    write(stream_of(spark, tmp_path, *map(range, ends)).dropDuplicates(), broker, tmp_path)

    records = write(stream_of(spark, tmp_path, range(12_001)).dropDuplicates(), broker, tmp_path)

    assert collected == [10, 0, None]
    assert sorted(int(each["value"]) for each in records) == list(range(12_001))


def test_lookup_stays_current_while_the_driver_writes(spark, broker, tmp_path, collected, caplog):
    def adding_a_customer(sink):
        return lambda rows, number: (broker.produce("customers", str(number)), sink(rows, number))

    broker.create_topic("customers", config={"retention.ms": "86400000"})
    broker.produce("customers", "first")
    customers = spark.read.format("exactlog").load(bootstrap=broker.bootstrap_servers, subscribe="customers")
    rows = stream_of(spark, tmp_path, [0], [1], [2]).join(customers.selectExpr("string(value) AS value"), "value")

    records = write(rows.dropDuplicates(), broker, tmp_path, wrap=adding_a_customer)

    assert collected == [1, 1]
    assert sorted(json.loads(each["value"]) for each in records) == [0, 1, 2]
    wait_until(lambda: "customers as a lookup" in caplog.text)
    assert caplog.text.count("customers as a lookup") == 1


@pytest.mark.usefixtures("in_berlin")
@pytest.mark.parametrize(
    "options",
    [{"order_by": ["value"]}, {"timestamp_column": "value"}, {"wrap": without_driver_writes}],
    ids=["sorted", "zone warning", "counted rows"],
)
def test_tasks_write_if_the_driver_would_differ(spark, broker, tmp_path, collected, options):
    records = write(stream_of(spark, tmp_path, ["2026-01-01"], ["2026-01-02"]), broker, tmp_path, **options)

    assert (len(records), collected) == (2, [])


def test_task_with_one_row_too_many_returns_no_rows(spark):
    (whole,) = collect_if_small(spark.range(0, 2 * TASK_ROWS_MAX, 1, 2), task_count=2)

    assert whole["id"].to_pylist() == list(range(2 * TASK_ROWS_MAX))
    assert collect_if_small(spark.range(0, 2 * TASK_ROWS_MAX + 1, 1, 2), task_count=2) is None


@pytest.mark.parametrize(
    "column", ["text", "named_struct('a`b', array(array(text)))", "map(1, binary(text))", "cast(text AS VARIANT)"]
)
def test_collected_bytes_are_bounded_over_all_tasks(spark, column):
    texts = spark.range(0, 480, 1, 24).selectExpr("repeat(md5(string(id)), 3000) AS text")  # 46 MB, 2 MB in each task
    rows = texts.selectExpr(column, "string(NULL)")

    assert sum(batch.nbytes for batch in collect_bounded(rows, task_count=24)) < COLLECTED_BYTES_MAX
    assert collect_if_small(rows, task_count=24) is None


@pytest.mark.parametrize(("width", "expected"), [(50, [1]), (51, [])])
def test_driver_writes_rows_of_up_to_fifty_fields(spark, broker, tmp_path, collected, *, width, expected):
    rows = stream_of(spark, tmp_path, [1], [2]).selectExpr(*(f"value AS c{number}" for number in range(width)))

    assert (len(write(rows, broker, tmp_path, key_column="c0")), collected) == (2, expected)
