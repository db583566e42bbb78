"""A read drops a field only if the user chose its columns."""

import json
from contextlib import closing

import pyarrow as pa
import pytest
from pyspark.sql.types import StructType

from exactlog.core.schemas.framing import id_prefix
from exactlog.core.schemas.schemas_format import Schema
from exactlog.pipeline.read import inference, registry_schemas, row_layout
from exactlog.pipeline.read.batch_reader import BatchReader
from exactlog.pipeline.read.read_options import parse_read_options
from exactlog.pipeline.read.row_layout import ColumnPlan, RowLayout, registry_plan
from exactlog.pipeline.read.source_factory import open_source
from exactlog.pipeline.schema import arrow_schema
from exactlog.pipeline.typed.decode import ValueDecoder
from exactlog.pipeline.typed.registry.keys import KeyDecoder
from exactlog.pipeline.typed.registry.plan import RegistryPlan
from exactlog.pipeline.typed.value_conventions import PLAIN
from exactlog.pipeline.typed.value_schema import ValueSchemaError
from exactlog.schemas.values.resolver import Resolver, WriterName
from tests.support.generated_schemas import Schemas, avro, record
from tests.unit.pipeline.read.test_stream_reader import Log

COLUMNS = StructType().add("id", "long").add("_corrupt_record", "binary")
OLD, NEW = record(id="long"), record(id="long", note="string")
OPEN = {"properties": {"id": {"type": "integer"}}}


@pytest.fixture
def schemas(monkeypatch):
    lookup = Schemas()
    monkeypatch.setattr(registry_schemas, "open_lookup", lambda _: lookup)
    monkeypatch.setattr(registry_schemas, "SAMPLED_OFFSETS", 1)
    return lookup


@pytest.fixture
def warnings(monkeypatch):
    monkeypatch.setattr(row_layout, "warn_from_worker", (lines := []).append)
    return lines


@pytest.fixture
def log(tmp_path):
    with closing(Log(tmp_path)) as opened:
        yield opened


def write(log, *values, value_schema="registry", **more):
    writer = log.written[log.add_partition(0)].writer
    writer.in_a_round(writer.plain, *values)
    return {"path": log.root, "valueSchema": value_schema, **more}


def plan_of(options):
    return ColumnPlan(registry_plan(parse_read_options(options)))


def read(options, plan, *, is_stream=False):
    (task,) = BatchReader(COLUMNS, options).partitions()
    layout = RowLayout(arrow_schema(COLUMNS), parsed := parse_read_options(options), plan=plan, is_stream=is_stream)
    with closing(open_source(parsed, layout.log_names)) as source:
        return [tuple(row.values()) for batch in layout.read(source, task.pieces) for row in batch.to_pylist()]


@pytest.mark.parametrize("value_schema", ["registry", "infer"])
def test_property_outside_the_sample_is_kept_unless_the_user_chose_the_columns(log, schemas, warnings, value_schema):
    prefix = id_prefix(schemas.add(Schema(json.dumps(OPEN), "JSON"))) if value_schema == "registry" else b""
    values = [prefix + each for each in (b'{"id":1}', b'{"id":2,"rare":0}', b'{"id":3,"none":[null]}', b'{"id":4}')]
    options = write(log, *values, value_schema=value_schema)

    for is_stream in (False, True):
        assert read(options, plan_of(options), is_stream=is_stream) == [(1, None), (2, values[1]), (3, None), (4, None)]
        assert "without a column for 'rare'; give the schema as DDL" in warnings.pop()
    ddl = options | {"valueSchema": "id BIGINT"} | ({"schema.registry.url": "http://127.0.0.1:1"} if prefix else {})
    assert read(options, None) == read(ddl, plan_of(ddl)) == [(number, None) for number in (1, 2, 3, 4)]
    assert not warnings


def test_undeclared_property_of_a_change_event_gets_a_column(log, schemas):
    envelope = Schema(json.dumps({"properties": {"op": {"type": "string"}, "after": OPEN}}), "JSON")
    options = write(
        log, id_prefix(schemas.add(envelope)) + b'{"op":"c","after":{"id":1,"x":2},"ts":3}', unwrap="debezium"
    )

    assert [field.name for field in plan_of(options).registry.value.fields] == ["id", "x"]


def test_field_of_a_later_version_stops_a_stream_and_is_kept_by_a_batch_read(log, schemas, warnings):
    values = [avro(OLD, {"id": 1}, schemas.add(OLD)), avro(NEW, {"id": 2, "note": "x"}, 2)]
    options = write(log, *values)
    plan = plan_of(options)
    schemas.add(NEW)

    with pytest.raises(ValueSchemaError, match="unknown when the stream was loaded: 'note'"):
        read(options, plan, is_stream=True)
    assert read(options, None, is_stream=True) == [(1, None), (2, None)]
    assert read(options, plan) == [(1, None), (2, values[1])]
    assert ["without a column for 'note'" in line for line in warnings] == [True]


def test_key_with_a_field_of_a_later_version_is_kept(schemas):
    keys = [avro(OLD, {"id": 1}, schemas.add(OLD)), avro(NEW, {"id": 2, "note": "x"}, schemas.add(NEW))]
    plan = RegistryPlan(lambda: schemas, key=Resolver(schemas.find).writer(WriterName(1)).type)
    decoder = KeyDecoder(pa.struct([("id", pa.int64())]), PLAIN, plan, marks_unknown=True)

    decoded, corrupt = decoder.decode(pa.array(keys), pa.array([[], []], inference.HEADERS))

    assert (decoded.to_pylist(), corrupt.to_pylist()) == ([{"id": 1}, {"id": 2}], [None, keys[1]])


@pytest.mark.parametrize(
    ("data_type", "template"),
    [(lambda each: each, b"%b"), (pa.list_, b"[%b]"), (lambda each: pa.map_(pa.string(), each), b'{"k":%b}')],
    ids=["struct", "list", "map"],
)
def test_nested_unknown_field_marks_only_its_value(data_type, template):
    decoder = ValueDecoder(pa.schema([("s", data_type(pa.struct([("a", pa.string())])))]), marks_unknown=True)
    members = [b'{"a":"x"}', b'{"a":"x","b":false}', b'{"b":null}', b'{"\\ud800":1}']
    values = pa.array([b'{"s":%b}' % (template % each) for each in members])

    assert decoder.decode(values).is_corrupt.to_pylist() == [False, True, False, True]
    assert decoder.decode(values[:2]).is_corrupt.to_pylist() == [False, True]
