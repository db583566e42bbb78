import itertools
import json

import pytest
from jsonschema import Draft7Validator

from exactlog.core.schemas.rejections import Code, RejectedError
from exactlog.core.schemas.schemas_format import Schema
from exactlog.core.schemas.state import Source
from exactlog.schemas.checks.json_rules import compare, parse
from exactlog.schemas.checks.json_validation import validate
from exactlog.schemas.checks.roles import Roles

INT, TEXT, NULL = {"type": "integer"}, {"type": "string"}, {"type": "null"}
NEW_DRAFT = {"$schema": "https://json-schema.org/draft/2020-12/schema"}


def source(schema, **imports):
    return Source(Schema(json.dumps(schema), "JSON"), tuple((k, Schema(json.dumps(v))) for k, v in imports.items()))


def problems(reader, writer):
    return compare(source(reader), source(writer), Roles("new", "old"))


def opened(**properties):
    return {"type": "object", "properties": properties}


def closed(**properties):
    return {**opened(**properties), "additionalProperties": False}


def defined(schema):
    return {**closed(a={"$ref": "#/definitions/a"}), "definitions": {"a": schema}}


WIDENINGS = [
    (INT, {"type": "number"}),
    (INT, {"type": ["integer", "null"]}),
    (INT, {"oneOf": [NULL, INT]}),
    ({"anyOf": [INT, NULL]}, {"type": ["integer", "null", "string"]}),
    ({"allOf": [INT, {"minimum": 1}]}, INT),
    ({**INT, "minimum": 1}, {**INT, "minimum": 0}),
    ({**INT, "exclusiveMaximum": 2}, {**INT, "maximum": 2}),
    ({**INT, "multipleOf": 4}, {**INT, "multipleOf": 2}),
    ({**TEXT, "maxLength": 1}, {**TEXT, "maxLength": 2}),
    ({**TEXT, "pattern": "a"}, TEXT),
    ({"enum": ["a"]}, {"enum": ["a", "b"]}),
    ({"const": 1}, INT),
    ({"const": 1}, {"enum": [1, True]}),
    ({"not": INT}, {}),
    (closed(a=INT), closed(a=INT, b=TEXT)),
    (closed(a=INT), opened(a=INT)),
    (opened(a=INT, b=INT), opened(a=INT)),
    ({**opened(a=INT), "required": ["a"]}, opened(a=INT)),
    (closed(ab=INT), {**closed(), "patternProperties": {"^a": INT}}),
    ({**opened(), "additionalProperties": INT}, {**opened(), "additionalProperties": {"type": "number"}}),
    (closed(a=INT, b={"$ref": "#"}), closed(a={"type": "number"}, b={"$ref": "#"})),
    (defined(INT), defined({"type": "number"})),
    ({"type": "array", "items": INT}, {"type": "array", "items": {"type": "number"}}),
    ({"type": "array", "uniqueItems": True}, {"type": "array"}),
    ({"type": "array", "items": [INT], "additionalItems": False}, {"type": "array", "items": [INT, TEXT]}),
    ({**NEW_DRAFT, "prefixItems": [INT], "items": False}, {**NEW_DRAFT, "items": INT}),
]
SCALARS = [None, True, -1, 0, 1, 2, 4, 1.5, "", "a", "b", "ab", "abc"]
VALUES = [
    *SCALARS,
    *([[], {}, [1, 1], [1, "a"], {"a": 1, "b": "a"}, {"b": {"a": 1.5}}]),
    *(value for each in (1, 1.5, "a") for value in ([each], {"a": each}, {"b": each}, {"ab": each}, {"c": each})),
]


@pytest.mark.parametrize(("narrow", "wide"), WIDENINGS)
def test_widening_is_compatible_and_narrowing_is_not(narrow, wide):
    assert problems(wide, narrow) == []
    assert problems(narrow, wide) != []


@pytest.mark.slow
def test_compatible_reader_accepts_every_sample_of_the_writer():
    schemas = [each for pair in WIDENINGS for each in pair if "$schema" not in each]
    accepted = [{i for i, value in enumerate(VALUES) if Draft7Validator(each).is_valid(value)} for each in schemas]

    for (reader, read), (writer, written) in itertools.product(zip(schemas, accepted, strict=True), repeat=2):
        found = problems(reader, writer)
        assert not found if reader is writer else found or written <= read, (reader, writer)


def test_bounds_that_differ_beyond_the_digits_of_a_double_are_compared_exactly():
    low, high = (Source(Schema(f'{{"maximum": {each}}}', "JSON")) for each in ("9999999999999999.99", "1e16"))

    assert parse(low, is_strict=True)[0] == '{"maximum":9999999999999999.99}'
    assert (compare(high, low, Roles("new", "old")), bool(compare(low, high, Roles("new", "old")))) == ([], True)


def test_new_property_of_an_open_schema_is_explained():
    (problem,) = problems(opened(item=TEXT, price=INT), opened(item=TEXT))

    assert problem.startswith("$.price ")
    assert "compatibilityPolicy to LENIENT" in problem


def test_annotations_may_change_beside_keywords_without_a_rule():
    rule = {"if": closed(a=INT), "then": {"required": ["a"]}}

    assert problems({**rule, "title": "New", "connect.index": 1}, rule) == []
    assert problems({**rule, "then": {"required": ["b"]}}, rule) != []


def test_change_in_a_reference_is_found_below_the_same_text():
    for root in (closed(to={"$ref": "address"}), {"$id": "https://shop.example/order", "not": {"$ref": "address"}}):
        old, new = source(root, address=closed(zip=INT)), source(root, address=closed(zip=TEXT))
        parse(new, is_strict=True)

        assert compare(old, old, Roles("new", "old")) == []
        assert compare(new, old, Roles("new", "old")) != []


@pytest.mark.parametrize(
    ("schema", "named"),
    [
        (opened(price={"type": "money"}), "properties/price/type: 'money' is not one of"),
        (opened(to={"$ref": "#/definitions/none"}), "#/definitions/none names a part"),
        ({"required": "a"}, "required"),
        ([], "object"),
    ],
)
def test_invalid_schema_is_rejected_with_its_location(schema, named):
    with pytest.raises(RejectedError) as raised:
        parse(source(schema), is_strict=True)

    assert (raised.value.code, named in str(raised.value)) == (Code.INVALID_SCHEMA, True)


@pytest.mark.parametrize(
    ("new", "old", "is_compatible"),
    [
        (opened(a=INT, b=TEXT), opened(a=INT), True),
        (closed(a=INT), opened(a=INT), True),
        ({**opened(a=INT, b=TEXT), "required": ["b"]}, opened(a=INT), False),
        (opened(a=TEXT), opened(a=INT), False),
        (opened(b=TEXT), {"type": "object"}, False),
        (opened(b=TEXT), {**opened(), "additionalProperties": INT}, False),
    ],
)
def test_lenient_policy_trusts_only_a_model_to_write_no_other_properties(new, old, is_compatible):
    assert (compare(source(new), source(old), Roles("new", "old", is_lenient=True)) == []) == is_compatible


@pytest.mark.parametrize("is_tagged", [True, pytest.param(False, marks=pytest.mark.slow)])
def test_recursive_union_is_compared_branch_by_branch(is_tagged):
    def tree(size):
        child = {"anyOf": [NULL, *({"$ref": f"#/$defs/n{index}"} for index in range(8))]}
        tags = [{"kind": {"const": index}} if is_tagged else {f"only{index}": INT} for index in range(8)]
        nodes = {f"n{index}": closed(left=child, right=child, **tag) for index, tag in enumerate(tags)}
        nodes["n7"]["properties"]["size"] = size
        return {**closed(root=child), "$defs": nodes}

    assert problems(tree({"type": "number"}), tree(INT)) == []
    found = problems(tree(TEXT), tree(INT))
    assert {each.rpartition(".")[2] for each in found} == {
        "size does not allow the type integer in the new schema, unlike in the old one"
    }


def test_tuples_are_compared_without_a_named_draft():
    single = {"type": "array", "prefixItems": [INT], "maxItems": 1}
    assert problems({**single, "prefixItems": [TEXT]}, single)
    assert not problems({"type": "array", "items": INT}, single)
    assert not problems(closed(a={"pattern": "x"}, b=single), closed(a={"pattern": "x"}))


PAYMENT = {"oneOf": [NULL, opened(kind={"const": "bank"}), {**opened(kind={"const": "card"}), "required": ["last4"]}]}


@pytest.mark.parametrize(
    ("schema", "good", "bad", "reason"),
    [
        ({"prefixItems": [INT]}, [1], ["x"], "field a.0"),
        ({"prefixItems": [TEXT], "items": [INT]}, [1], ["x"], "field a.0"),
        ({"format": "uuid"}, "4e67e232-bc9f-49a9-b672-7b4946888872", "7", "'uuid'"),
        ({"format": "date"}, "2024-02-29", "2023-02-29", "'date'"),
        ({"anyOf": [NULL, {"format": "date-time"}]}, "2024-02-29T10:00:00", "yesterday", "'date-time'"),
        ({"anyOf": [TEXT, NULL, False]}, None, 5, "field a"),
        ({"anyOf": [TEXT, NULL]}, None, 5, "'string'"),
        (PAYMENT, {"kind": "bank"}, {"kind": "card"}, "'last4' is a required"),
    ],
)
def test_validation_names_the_cause(schema, good, bad, reason):
    outer = source(opened(a=schema))
    assert validate(outer, json.dumps({"a": good}).encode()) == []
    assert reason in validate(outer, json.dumps({"a": bad}).encode())[0]
