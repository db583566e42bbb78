"""A type that was inferred never turns a value into NULL. These tests need no JVM."""

import json
import re
import subprocess
from datetime import UTC, datetime

import pyarrow as pa
import pytest
from pyspark import SparkFiles
from pyspark.sql.pandas.types import from_arrow_schema

from exactlog.pipeline import read_arrow
from exactlog.pipeline.data_source import ExactlogDataSource
from exactlog.pipeline.read import inference
from exactlog.pipeline.read.catalog_tables import table_schema
from exactlog.pipeline.typed.ddl import parse_fields
from exactlog.pipeline.typed.value_schema import ValueSchemaError
from exactlog.testing import Broker
from tests.security.least_privilege import new_name
from tests.support.transactions import BrokerWriter


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    with Broker(data_dir=tmp_path_factory.mktemp("data")) as running:
        yield running


@pytest.fixture
def options(broker, tmp_path, monkeypatch):
    monkeypatch.setattr(SparkFiles, "getRootDirectory", lambda: str(tmp_path))
    broker.create_topic(topic := new_name())
    return {"bootstrap": broker.bootstrap_servers, "topics": topic, "valueSchema": "infer"}


@pytest.fixture
def write(broker, options):
    return BrokerWriter(broker, options["topics"]).plain


def load(options, schema=None):
    """Fix the columns as Spark's `load` does, and return a function that reads one of them."""
    source = ExactlogDataSource(options)
    schema = schema or from_arrow_schema(pa.schema(parse_fields(source.schema())))

    def column(name):
        reader = source.reader(schema)
        return [cell for task in reader.partitions() for rows in reader.read(task) for cell in rows[name].to_pylist()]

    return column


@pytest.mark.parametrize("source", ["bootstrap", "path"])
@pytest.mark.parametrize("per_thread", [4_000, 250_000])
def test_batch_read_infers_from_all_records(broker, options, write, monkeypatch, *, source, per_thread):
    monkeypatch.setattr(inference, "_OFFSETS_PER_THREAD", per_thread)
    write(*[b'{"total":1}'] * 10_500, b'{"total":12.5,"rare":true}', *[b'{"total":1}'] * 10_500)
    where = {source: broker.data_dir if source == "path" else broker.bootstrap_servers}

    rows = read_arrow(**where, topics=[options["topics"]], flatten=True).read_all()

    assert (sum(rows["total"].to_pylist()), rows["rare"].drop_null().to_pylist()) == (21_012.5, [True])


@pytest.mark.parametrize(
    ("old", "new", "text"),
    [(1, 12.5, "12.5"), (1, "01067", "01067"), (True, 2, "2"), ({"a": 1}, {"a": "x"}, '{"a":"x"}'), ([1], 1, "1")],
)
def test_value_that_arrives_after_the_inference_stops_the_read_and_its_schema_continues(options, write, old, new, text):
    write(json.dumps({"id": 1, "to tal": old}).encode())
    column = load(options)
    write(b"not JSON", json.dumps({"id": 2, "to tal": new}).encode())

    with pytest.raises(ValueSchemaError, match="field to tal") as raised:
        column("id")

    pasted = raised.value.hint.rpartition(" to '")[2].removesuffix(".")
    printed = subprocess.run(
        ["/bin/sh", "-c", f"printf %s '{pasted}"], capture_output=True, text=True, check=True
    ).stdout
    assert load(options | {"valueSchema": printed})("to tal")[2] == text
    assert load(options)("to tal")[2] is not None


@pytest.mark.parametrize("value", [b"not JSON", b"[1]", b'{"total":"\\ud800"}', b'{"total":2,"new":1}'])
def test_value_that_needs_no_other_type_stays_a_corrupt_row(options, write, value):
    write(b'{"total":1}')
    column = load(options)
    write(value)

    assert column("_corrupt_record") == [None, value]


def test_misfit_of_a_stated_schema_is_null(options, write):
    write(b'{"total":1}', b'{"total":12.5}')
    schema = from_arrow_schema(pa.schema(parse_fields("total BIGINT, _corrupt_record BINARY")))

    assert load(options | {"valueSchema": "total BIGINT"})("total") == load(options, schema)("total") == [1, None]


def test_misfit_stops_the_query_of_an_inferred_table(options, write):
    write(b'{"total":1}')
    schema = table_schema({f"option.{name}": text for name, text in options.items()})
    write(b'{"total":12.5}')

    with pytest.raises(ValueSchemaError, match="field total"):
        load({}, schema)("total")


def test_misfit_in_a_change_event_stops_the_read(options, write):
    write(b'{"op":"c","before":null,"after":{"total":1}}')
    column = load(options | {"unwrap": "debezium"})
    write(b'{"op":"u","before":null,"after":{"total":12.5}}')

    with pytest.raises(ValueSchemaError, match="field total"):
        column("total")


@pytest.mark.parametrize(("start", "end", "fields"), [(1, 3, "bc"), (-2, 1, "a"), (2, -1, "cd"), (-1, -1, "abcd")])
def test_inference_reads_the_requested_offsets_or_all_if_a_stream_may_resume_earlier(
    options, write, monkeypatch, *, start, end, fields
):
    monkeypatch.setattr(inference, "INFERRED_OFFSETS_MIN", 1)
    write(*(b'{"%c":1}' % name for name in b"abcd"))
    bounds = {"startingOffsets": start} | ({} if start == -1 else {"endingOffsets": end})
    bounds = {name: json.dumps({options["topics"]: {"0": offset}}) for name, offset in bounds.items()}

    assert "".join(re.findall(r"`(.)` bigint", ExactlogDataSource(options | bounds).schema())) == fields


@pytest.mark.parametrize(
    ("zone", "text", "expected"),
    [
        ("Europe/Berlin", "31.03.2024 02:30", "31.03.2024 02:30"),
        ("Europe/Berlin", "27.10.2024 02:30", "27.10.2024 02:30"),
        ("Europe/Berlin", "01.01.0001 00:10", "01.01.0001 00:10"),
        ("Europe/Berlin", "9999-12-31T23:30-02:00", "9999-12-31T23:30-02:00"),
        ("Europe/Berlin", "31.03.2024 03:00", datetime(2024, 3, 31, 1, tzinfo=UTC)),
        ("America/Havana", "2024-03-10", datetime(2024, 3, 10, 5, tzinfo=UTC)),
        ("America/Havana", "2024-11-03", datetime(2024, 11, 3, 4, tzinfo=UTC)),
    ],
    ids=["skipped", "repeated", "too early", "too late", "after the gap", "skipped midnight", "repeated midnight"],
)
def test_inferred_type_of_a_time_can_be_read(broker, options, write, *, zone, text, expected):
    write(b'{"at":"01.02.2024 10:00"}', json.dumps({"at": text}).encode())
    notation = {"timestamp_format": "dd.MM.yyyy HH:mm", "time_zone": zone}

    rows = read_arrow(bootstrap=broker.bootstrap_servers, topics=[options["topics"]], flatten=True, **notation)

    assert rows.read_all()["at"][1].as_py() == expected
