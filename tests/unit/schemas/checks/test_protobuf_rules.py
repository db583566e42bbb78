import base64

import pytest
from google.protobuf.descriptor_pb2 import FileDescriptorProto

from exactlog.core.schemas.rejections import Code, RejectedError
from exactlog.core.schemas.schemas_format import Schema
from exactlog.core.schemas.state import Source
from exactlog.schemas.checks.protobuf_rules import compare, describe, parse
from exactlog.schemas.checks.roles import Roles

PROTO_2 = r"""
syntax = "proto2";
package shop;
import public "google/protobuf/descriptor.proto";
option java_package = "com.shop";
extend google.protobuf.FieldOptions { repeated string tags = 50000; optional Size size = 50001; }
enum Size { option allow_alias = true; S = 0; SMALL = 0 [deprecated = true]; L = -1; reserved 5 to max; reserved "M"; }
message Order {
  required string item = 1 [default = "t\"é\n", (tags) = "a", (tags) = "b", (size) = L];
  optional bytes code = 2 [default = "\000\xff", json_name = "CODE"];
  message Before {}
  repeated group Line = 3 { optional double price = 1 [default = -inf]; }
  repeated int32 counts = 4 [packed = true];
  extensions 100 to max;
  extend Order { optional Size wanted = 100 [default = L]; }
}
service Orders { rpc Watch(Order) returns (stream Order);
  rpc Put(stream Order) returns (Order) { option deprecated = true; } }
"""
PROTO_3 = """
syntax = "proto3";
import "confluent/meta.proto";
import "confluent/type/decimal.proto";
import "google/type/date.proto";
message Order {
  message A {}
  map<string, A> by_name = 5;
  message B { map<int32, string> notes = 1; }
  optional int32 count = 1;
  oneof payment { string card = 2; B voucher = 3; }
  confluent.type.Decimal total = 4 [(confluent.field_meta) = { doc: "net", params: [{key: "scale", value: "2"}] }];
  google.type.Date day = 6;
  reserved 7, 9 to 11;
}
"""
EDITION = 'edition = "2023"; message Order { int32 a = 1 [features.field_presence = IMPLICIT]; reserved b; }'


def source(text, **imports):
    files = tuple((f"{name}.proto", Schema(each, "PROTOBUF")) for name, each in imports.items())
    return Source(Schema(text, "PROTOBUF"), files)


def problems(reader, writer, syntax="proto3"):
    texts = (
        f'syntax = "{syntax}"; enum E {{ Z = 0; }} message O {{}} message M {{ {each} }}' for each in (reader, writer)
    )
    return compare(*map(source, texts), Roles("new", "old"))


@pytest.mark.parametrize("text", [PROTO_2, PROTO_3, EDITION], ids=["proto2", "proto3", "edition"])
def test_descriptor_is_stored_as_text_that_compiles_to_the_same(text):
    descriptor = describe(source(text))

    printed, canonical = parse(source(base64.b64encode(descriptor).decode()), is_strict=True)

    assert "message Order {" in printed
    assert canonical == parse(source(text), is_strict=True)[1]
    assert FileDescriptorProto.FromString(describe(source(printed))) == FileDescriptorProto.FromString(descriptor)


def test_order_of_messages_makes_another_schema_because_records_name_them_by_position():
    texts = ["message A {} message B {}", "message A {}\n// A comment\nmessage B {}", "message B {} message A {}"]

    first, commented, swapped = (parse(source(f'syntax = "proto3"; {each}'), is_strict=True)[1] for each in texts)

    assert first == commented != swapped


@pytest.mark.parametrize(
    ("new", "old"),
    [
        ("int32 a = 1; string b = 2;", "int32 a = 1;"),
        ("", "optional int32 a = 1;"),
        ("", "map<string, int32> a = 1;"),
        ("map<string, int64> renamed = 1;", "map<string, int32> a = 1;"),
        ("E renamed = 1;", "int64 a = 1;"),
        ("repeated bytes a = 1;", "string a = 1;"),
        ("message N {}", ""),
        ("oneof o { int32 a = 1; string b = 2; }", "int32 a = 1;"),
        ("oneof o { int32 a = 1; string b = 2; }", "oneof o { int32 a = 1; }"),
    ],
)
def test_change_is_compatible(new, old):
    assert problems(new, old) == []


@pytest.mark.parametrize(
    ("new", "old", "named"),
    [
        ("string a = 1;", "int32 a = 1;", "M.a"),
        ("sint32 a = 1;", "int32 a = 1;", "M.a"),
        ("O a = 1;", "M a = 1;", "M.a"),
        ("int32 a = 1;", "repeated int32 a = 1;", "M.a"),
        ("map<string, string> a = 1;", "map<string, int32> a = 1;", "M.AEntry.value"),
        ("", "message N {}", "M.N"),
        ("oneof o { int32 a = 1; }", "oneof o { int32 a = 1; string b = 2; }", "M.b"),
        ("oneof o { int32 a = 1; string b = 2; }", "int32 a = 1; string b = 2;", "a, b"),
        ("oneof o { int32 a = 1; string b = 2; }", "oneof o { int32 a = 1; } string b = 2;", "a, b"),
    ],
)
def test_incompatible_change_is_named(new, old, named):
    (problem,) = problems(new, old)

    assert named in problem


def test_required_field_cannot_be_added_or_removed():
    assert problems("required int32 a = 1;", "", "proto2")
    assert problems("", "required int32 a = 1;", "proto2")


def test_change_of_the_package_or_of_an_imported_message_is_incompatible():
    text, money = (
        'syntax = "proto3"; import "money.proto"; message M { Money m = 1; }',
        'syntax = "proto3"; message Money',
    )
    old, new = (source(text, money=f"{money} {{ {kind} cents = 1; }}") for kind in ("int64", "double"))

    assert "Money.cents" in compare(new, old, Roles("new", "old"))[0]
    assert "package" in compare(source("package a;"), source("package b;"), Roles("new", "old"))[0]


@pytest.mark.parametrize(
    ("text", "named"),
    [
        ('syntax = "proto3";\nmessage M {\n  Money total = 1;\n}', "line 3 (`Money total = 1;`)"),
        ('syntax = "proto3"; import "money.proto";', "references"),
        (base64.b64encode(FileDescriptorProto(dependency=["money.proto"]).SerializeToString()).decode(), "money.proto"),
        (base64.b64encode(FileDescriptorProto(package="a b").SerializeToString()).decode(), "a b"),
        ("{}", "line 1"),
    ],
)
def test_invalid_schema_is_rejected_with_its_location(text, named):
    with pytest.raises(RejectedError) as raised:
        parse(source(text), is_strict=True)

    assert (raised.value.code, named in str(raised.value)) == (Code.INVALID_SCHEMA, True)
