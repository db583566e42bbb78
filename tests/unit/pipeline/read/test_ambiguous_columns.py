"""A field that only some records have never takes the name of a log's column. These tests need no JVM."""

import re
import shlex

import pyarrow as pa
import pytest
from pyspark.sql.pandas.types import from_arrow_schema
from pyspark.sql.types import ArrayType, StructType, VariantType

from exactlog.pipeline import read_arrow
from exactlog.pipeline.data_source import ExactlogDataSource
from exactlog.pipeline.read import inference
from exactlog.pipeline.read.catalog_tables import table_schema
from exactlog.pipeline.typed import common_fields
from exactlog.pipeline.typed.common_fields import CommonFields
from exactlog.pipeline.typed.ddl import parse_fields
from exactlog.pipeline.typed.value_schema import ValueSchemaError
from tests.unit.pipeline.read.test_inferred_types import broker, load, options, write

__all__ = ["broker", "options", "write"]


def read(options, **arguments):
    return read_arrow(bootstrap=options["bootstrap"], topics=[options["topics"]], **arguments).read_all()


@pytest.mark.parametrize("per_thread", [1, 250_000])
@pytest.mark.parametrize(
    ("values", "name"),
    [
        ([b'{"n":1}', b'{"n":2,"key":"a"}'], "key"),
        ([b'{"n":1,"Timestamp":1}', b'{"n":2,"in":{"Timestamp":1}}'], "Timestamp"),
        ([b'{"offset":1}', b'{"broken"}', b"{}"], "offset"),
        ([b'{"key":1}', b'{"key":1,"_key":2}'], "_key"),
    ],
)
def test_field_of_some_records_fails_the_read(options, write, monkeypatch, *, values, name, per_thread):
    monkeypatch.setattr(inference, "_OFFSETS_PER_THREAD", per_thread)
    for value in values:
        write(value)

    for attempt in (
        lambda: read(options, flatten=True),
        lambda: load(options)(name),
        lambda: table_schema({f"option.{option}": text for option, text in options.items()}),
    ):
        with pytest.raises(ValueSchemaError, match=f"only some values have the field {name},"):
            attempt()


def test_hint_has_a_schema_for_each_meaning(options, write):
    write(b'{"n":1}', b'{"n":2,"offset":7}')

    with pytest.raises(ValueSchemaError) as raised:
        read(options, columns=["n", "offset"])
    of_record, of_field = (shlex.split(each)[0] for each in re.findall(r"pass ('.*?')", raised.value.hint))

    assert read(options, schema=of_record, flatten=True)["offset"].to_pylist() == [0, 1]
    assert read(options, schema=of_field, columns=["offset", "_offset"]).to_pydict() == {
        "offset": [None, 7],
        "_offset": [0, 1],
    }


def test_field_of_all_objects_takes_the_name_despite_nulls_tombstones_and_corrupt_values(options, write):
    write(b'{"key":"a"}', None, b"not JSON", b'{"n":}', b"[1]", b'{"key":null,"value":1}', b'{"k\\u0065y":"b"}')

    assert read(options, flatten=True)["key"].drop_null().to_pylist() == ["a", "b"]


def test_field_of_all_objects_needs_no_second_parse(options, write, monkeypatch):
    monkeypatch.delattr(common_fields, "_all_have")
    write(*[b'{"timestamp":1}'] * 300, b'{"n":}')

    assert read(options, flatten=True)["timestamp"].drop_null().to_pylist() == [1] * 300


@pytest.mark.parametrize("other", [b"{}", b'{"n":1}'])
def test_one_object_without_the_field_among_many_fails_the_read(options, write, other):
    write(*[b'{"n":1,"key":1}'] * 300, other, b'{"n":1,"key":1}')

    with pytest.raises(ValueSchemaError, match="only some values have the field key,"):
        read(options, flatten=True)


def test_read_in_which_no_name_has_two_meanings_succeeds(options, write):
    write(b'{"n":1}', b'{"n":2,"offset":7}')

    assert read(options, schema="infer")["offset"].to_pylist() == [0, 1]
    assert read(options, columns=["n"])["n"].to_pylist() == [1, 2]


def test_change_events_may_differ_in_such_a_field(options, write):
    write(b'{"op":"c","before":null,"after":{"n":1}}', b'{"op":"c","before":null,"after":{"n":2,"offset":7}}')

    assert read(options, flatten=True, unwrap="debezium")["offset"].to_pylist() == [None, 7]


def test_declared_field_counts_although_a_value_omits_it():
    common = CommonFields()

    common.observe(pa.array([b'{"key":"a"}']), declared=())
    common.observe(pa.array([b"{}"]), declared=["key"])
    assert common.ambiguity({"key": "string"}, ["key"]) is None

    common.observe(pa.array([b"{}"]), declared=())
    assert common.ambiguity({"key": "string"}, ["key"]).names == {"key", "_key"}


def test_only_a_stream_without_a_position_fails(options, write, request):
    def stream():
        source = ExactlogDataSource(options | {"startingOffsets": "earliest"})
        reader = source.streamReader(from_arrow_schema(pa.schema(parse_fields(source.schema()))))
        request.addfinalizer(reader.stop)
        return reader

    write(b'{"n":1}')
    start = stream().initialOffset()
    write(b'{"n":2,"offset":7}')
    restarted = stream()

    with pytest.raises(ValueSchemaError, match="only some values"):
        stream().initialOffset()
    tasks = restarted.partitions(start, restarted.latestOffset(start, restarted.getDefaultReadLimit()))
    assert [n for task in tasks for rows in restarted.read(task) for n in rows["n"].to_pylist()] == [1, 2]


@pytest.mark.parametrize("data_type", [VariantType(), ArrayType(VariantType())])
def test_variant_is_rejected_by_its_name(options, data_type):
    with pytest.raises(ValueSchemaError, match="unsupported type VARIANT"):
        load(options | {"valueSchema": f"a {data_type.simpleString()}"}, StructType().add("a", data_type))("a")
