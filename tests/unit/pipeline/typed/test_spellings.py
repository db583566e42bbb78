"""A column is never NULL in silence because a value spells its name in another letter case."""

import json
import os
import re
from itertools import product

import pyarrow as pa
import pytest
from pyspark.sql.types import StructType

from exactlog.pipeline import export_delta, read_arrow
from exactlog.pipeline.export.run import table_schema
from exactlog.pipeline.read.inference import HEADERS
from exactlog.pipeline.typed.ddl import parse_fields
from exactlog.pipeline.typed.records import RecordDecoder
from exactlog.pipeline.typed.registry.plan import RegistryPlan
from exactlog.pipeline.typed.value_conventions import PLAIN
from exactlog.pipeline.typed.value_schema import ValueSchemaError
from exactlog.pipeline.worker_warnings import JvmOutput, warn_once_from_worker
from exactlog.testing import Broker
from tests.support.export_targets import Delta
from tests.support.generated_schemas import Schemas, avro, record
from tests.support.spark_in_process import SparkInProcess


def marks(ddl, *batches, registry=None):
    """Return None for each value that fits, and the explanation of any other."""
    decoder = RecordDecoder(pa.schema(parse_fields(ddl)), PLAIN, is_inferred=False, registry=registry)
    found = []
    for batch in batches:
        headers = pa.array([[]] * len(batch), HEADERS)
        corrupt = decoder.decode(pa.array(batch, pa.binary()), headers).corrupt
        found += [
            decoder.explain_first(corrupt[n:], headers) if each.is_valid else None for n, each in enumerate(corrupt)
        ]
    return found


def spellings(ddl, *batches, registry=None):
    """Return the column and its other name for each value that is marked for that reason, and otherwise None."""
    reasons = marks(ddl, *batches, registry=registry)
    found = [
        re.search(r"field '(.*)' has no value, because the record spells it '(.*)';", each or "") for each in reasons
    ]
    return [each and each.groups() for each in found]


@pytest.fixture
def broker():
    with Broker() as running:
        running.create_topic("sales", 2)
        yield running


@pytest.mark.parametrize(
    ("ddl", "value", "expected"),
    [
        ("total INT", '{"Total" :\n 0}', ("total", "Total")),
        ("Total INT, id INT", '{"total":1,"ID":2}', ("Total", "total")),
        ("total INT", '{"Total":1,"tax":{"total":2}}', ("total", "Total")),
        ("total INT, n STRING", '{"Total":1,"n":[]}', ("total", "Total")),
        ("s STRUCT<a INT>", '{"S":{"a":1}}', ("s", "S")),
        ("s STRUCT<a INT>", '{"s":{"A":1}}', ("s.a", "A")),
        ("s ARRAY<STRUCT<a INT>>", '{"s":[{"a":1},null,{"A":1}]}', ("s.a", "A")),
        ("s MAP<STRING, STRUCT<a INT>>", '{"s":{"k":{"A":1}}}', ("s.a", "A")),
        ("`übergröße` INT", '{"Übergröße":1}', ("übergröße", "Übergröße")),
        ("`übergröße` INT", r'{"\u00DCbergr\u00f6\u00dfe":1}', ("übergröße", "Übergröße")),
        ('`km/h ("max")` INT', r'{"KM\/h (\"max\")":1}', ('km/h ("max")', 'KM/h ("max")')),
        ("t INT", '{"t":1,"T":2}', None),
        ("t INT", '{"t":null,"T":2}', None),
        ("t INT", '{"T":null}', None),
        ("t INT", '{"T":[]}', None),
        ("t INT", '{"other":{"T":1},"text":"T"}', None),
        ("`1` INT", '{"2":1}', None),
    ],
)
def test_decoder_marks_data_under_another_case_only_if_the_value_lacks_the_column(ddl, value, expected):
    assert spellings(ddl, [value]) == [expected]
    assert spellings(ddl, ["{}"], [], [None, "no json", "{}", value]) == [None] * 4 + [expected]
    assert (marks(ddl, [value]) == [None]) is (expected is None)


def test_every_other_case_of_a_name_is_found():
    for name in map("".join, product("aA", "_", "bB", "cC", "1", "dD")):
        assert spellings("a_Bc1d INT", [json.dumps({name: 1})]) == [None if name == "a_Bc1d" else ("a_Bc1d", name)]


def test_harmless_match_and_earlier_mark_hide_no_later_one():
    batches = ['{"t":null,"T":1}'], ['{"T":1}', '{"t":1}', '{"T":2}'], ['{"t":1,"N":1}', '{"T":1,"N":1}']

    assert spellings("t INT, n INT", *batches) == [None, ("t", "T"), None, ("t", "T"), ("n", "N"), ("t", "T")]


def test_names_that_exceed_one_expression_are_all_searched():
    names = [f"how_satisfied_are_you_with_item_{number}" for number in range(300)]
    ddl = ", ".join(f"{name} INT" for name in names)

    assert spellings(ddl, [json.dumps({names[-1].upper(): 1})]) == [(names[-1], names[-1].upper())]


def test_avro_value_is_marked_only_if_its_field_in_another_case_has_data():
    schemas = Schemas()
    item = {"type": "record", "name": "Item", "fields": [{"name": "Price", "type": "long"}]}
    writer = record(id="long", Total=["null", "long"], items={"type": "array", "items": item})
    rows = [{"Total": 2, "items": []}, {"Total": None, "items": [{"Price": 3}]}, {"Total": None, "items": []}]
    values = [avro(writer, {"id": 1} | row, schemas.add(writer)) for row in rows]
    ddl = "id INT, total INT, note STRING, items ARRAY<STRUCT<price INT>>"
    registry = RegistryPlan(lambda: schemas)

    assert spellings(ddl, values[:2], registry=registry) == [("total", "Total"), ("items.price", "Price")]
    assert marks(ddl, values[2:], registry=registry) == [None]


@pytest.mark.parametrize(("name", "expected"), [("total", [10, None, 10, None]), ("Total", [None, 20, None, 20])])
def test_read_with_either_spelling_gets_its_values_and_marks_the_other_rows(broker, name, expected):
    for partition, value in product((0, 1), ({"total": 10}, {"Total": 20})):
        broker.produce("sales", value | {"id": 7}, partition=partition)

    rows = read_arrow(bootstrap=broker.bootstrap_servers, schema=f"id INT, {name} INT", flatten=True).read_all()

    assert (rows[name].to_pylist(), rows["id"].to_pylist()) == (expected, [7] * 4)
    assert rows["_corrupt_record"].is_valid().to_pylist() == [each is None for each in expected]


@pytest.mark.parametrize("kind", ["append", "upsert", "mirror"])
def test_export_with_ddl_keeps_and_marks_the_rows_and_warns_once(broker, tmp_path, monkeypatch, caplog, kind):
    stated = StructType().add("id", "long").add("total", "long")
    monkeypatch.setattr(table_schema, "parse_value_type", lambda *_: stated)  # Needs a JVM.
    row = {"id": 7, "Total": 20}
    for partition in (0, 1):
        value = {"op": "c", "after": row} if kind == "mirror" else row
        broker.produce("sales", value, key=str(partition), partition=partition)
    options = {"schema": "id BIGINT, total BIGINT", "flatten": True, "bytes_per_commit": 1, "upsert": kind != "append"}
    options |= {"unwrap": "debezium"} if kind == "mirror" else {}

    report = export_delta(SparkInProcess(), bootstrap=broker.bootstrap_servers, target=tmp_path, **options)

    rows = Delta(tmp_path).rows()
    assert (report.batches, report.corrupt, rows["_corrupt_record"].null_count) == (2, 2, 0)
    assert (rows["id"].to_pylist(), rows["total"].to_pylist()) == ([7, 7], [None, None])
    assert caplog.text.count("spells it 'Total'") == 1


def test_delta_export_with_both_spellings_in_its_ddl_names_the_way_on(broker, tmp_path, monkeypatch):
    both = StructType().add("t", "long").add("T", "long")
    monkeypatch.setattr(table_schema, "parse_value_type", lambda *_: both)  # Needs a JVM.

    with pytest.raises(ValueSchemaError) as raised:
        export_delta(SparkInProcess(), bootstrap=broker.bootstrap_servers, target=tmp_path, schema="t LONG, T LONG")

    assert "Names in another case" in raised.value.hint


def test_inference_stops_with_the_paths_of_both_spellings(broker, tmp_path):
    source = {"bootstrap": broker.bootstrap_servers, "flatten": True}
    broker.produce("sales", {"items": [{"total": 10}]}, partition=0)
    export_delta(SparkInProcess(), target=tmp_path / "old", **source)
    broker.produce("sales", {"items": [{"Total": 20}]}, partition=0)

    for attempt in (
        lambda: read_arrow(**source),
        lambda: export_delta(SparkInProcess(), target=tmp_path / "old", **source),
        lambda: export_delta(SparkInProcess(), target=tmp_path / "new", **source),
    ):
        with pytest.raises(ValueSchemaError) as raised:
            attempt()
        assert "'$.items[*].total'" in raised.value.hint
        assert "'$.items[*].Total'" in raised.value.hint


def test_warning_of_several_tasks_and_workers_is_logged_once_for_each_frame(tmp_path, capsys, caplog):
    for name in ("first", "first", "second"):
        warn_once_from_worker("look", frame_id=str(tmp_path / name))
    of_one_worker = capsys.readouterr().err
    output = JvmOutput()

    os.write(output.descriptor, 2 * of_one_worker.encode())
    output.release()

    assert of_one_worker.count("look") == 2
    assert output.text() == ""
    assert caplog.messages == ["look", "look"]
