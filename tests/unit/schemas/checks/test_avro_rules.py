import itertools
import json

import avro.schema
import pytest
from avro.compatibility import ReaderWriterCompatibilityChecker, SchemaCompatibilityType

from exactlog.core.schemas.rejections import Code, RejectedError
from exactlog.core.schemas.schemas_format import Schema
from exactlog.core.schemas.state import Source
from exactlog.schemas.checks.avro_rules import compare, parse
from exactlog.schemas.checks.roles import Roles
from tests.registry.support import record


def source(schema, *imports):
    return Source(Schema(json.dumps(schema)), tuple(("import", Schema(json.dumps(each))) for each in imports))


def problems(reader, writer):
    return compare(reader, writer, Roles("new", "old"))


def field(kind, **more):
    return {"type": "record", "name": "R", "fields": [{"name": "f", "type": kind, **more}]}


def enum(*symbols, **more):
    return {"type": "enum", "name": "E", "symbols": list(symbols), **more}


TYPES = [
    *("null", "boolean", "int", "long", "float", "double", "string", "bytes"),
    *(["null", "int"], ["null", "long", "string"], ["int"]),
    *({"type": "array", "items": each} for each in ("int", "long")),
    *({"type": "map", "values": each} for each in ("int", "string")),
    *({"type": "fixed", "name": "F", "size": size} for size in (4, 8)),
    *(enum("A"), enum("A", "B"), enum("B", default="B")),
    *(record("R"), record("R", "f"), record("S", "f"), field("int"), field("long"), ["null", field("int")]),
    *(field(["null", "R"]), record("R", g="int"), field("int", aliases=["g"])),
]


@pytest.mark.slow
def test_every_pair_gets_the_verdict_of_apache_avro():
    parsed = [(source(each), avro.schema.parse(json.dumps(each))) for each in TYPES]

    for (reader, their_reader), (writer, their_writer) in itertools.product(parsed, repeat=2):
        verdict = ReaderWriterCompatibilityChecker().get_compatibility(their_reader, their_writer).compatibility
        assert (not problems(reader, writer)) == (verdict is SchemaCompatibilityType.compatible), (reader, writer)


def test_problem_names_the_field_inside_unions_arrays_and_imports():
    order = record("Order", lines=["null", {"type": "array", "items": "Line"}])

    (problem,) = problems(source(order, record("Line", count="int")), source(order, record("Line", count="long")))

    assert problem.startswith("Order.lines[].count is int in the new schema")


def test_alias_without_a_namespace_takes_that_of_its_record():
    old, new = {**record("Old"), "namespace": "shop"}, {**record("New"), "namespace": "shop", "type": "error"}

    assert "alias" in problems(source(new), source(old))[0]
    assert problems(source({**new, "aliases": ["Old"]}), source(old)) == []


@pytest.mark.parametrize(
    ("schema", "named"),
    [
        (field("int", default="1"), "R.f"),
        (field("int", default=2**31), "R.f"),
        (field("string", default=None), "R.f"),
        (field(record("Inner", a="int"), default={}), "R.f"),
        (field(["int", "int"]), "R.f"),
        (field(["null", ["int"]]), "R.f"),
        (field("Missing"), "Missing"),
        (field({"type": "array"}), "R.f"),
        (field(enum("A", "A")), "R.f"),
        (field({"type": "fixed", "name": "F"}), "R.f"),
        (field(record("R")), "twice"),
        (record("R", "a", "a"), "a occurs twice"),
        (record("R", "a-b"), "R.a-b"),
        ({"type": "record", "name": "R"}, "fields"),
        ({"type": "object"}, "schemaType"),
        (7, "type"),
    ],
)
def test_invalid_schema_is_rejected_with_its_location(schema, named):
    with pytest.raises(RejectedError) as raised:
        parse(source(schema), is_strict=True)

    assert (raised.value.code, named in str(raised.value)) == (Code.INVALID_SCHEMA, True)


def test_defaults_and_logical_types_make_another_schema():
    decimal = {"type": "bytes", "logicalType": "decimal", "precision": 9}
    schemas = [field("bytes"), field("bytes", default=""), *(field({**decimal, "scale": each}) for each in (2, 4))]

    assert len({parse(source(each), is_strict=True)[1] for each in schemas}) == 4


def test_object_may_name_a_defined_type():
    forms = [record("R", a=enum("A"), b=each) for each in ("E", {"type": "E"})]

    assert len({parse(source(each), is_strict=True)[1] for each in forms}) == 1
