"""Typed records are written, shown and found in one JSON form."""

from urllib.parse import urlencode

import pytest

from exactlog.core.record.batch_builder import NewRecord
from exactlog.core.schemas.framing import id_prefix
from tests.http.support import Http
from tests.registry.support import PARCELS, produce, record
from tests.support.generated_schemas import logical

pytestmark = pytest.mark.xdist_group("registry")

SALE = """syntax = "proto3";
import "google/protobuf/timestamp.proto"; import "google/protobuf/wrappers.proto";
import "google/protobuf/struct.proto"; import "google/type/date.proto"; import "confluent/type/decimal.proto";
message Line { uint64 n = 1; }
message Sale {
  repeated Line lines = 1; map<bool, Line> by = 2; google.protobuf.Timestamp at = 3; google.type.Date day = 4;
  confluent.type.Decimal total = 5; google.protobuf.Int32Value zero = 6; google.protobuf.Struct extra = 7;
  oneof payment { bytes card = 8; float cash = 9; }
}
message Refund {}"""


@pytest.fixture
def http(broker, name):
    broker.create_topic(name)
    return Http(broker.http_url)


def shown(http, name, **query):
    records = http.get(f"topics/{name}/records?{urlencode(query)}").json["records"]
    return [each["decoded_value"]["json"] for each in records]


@pytest.mark.parametrize("kind", PARCELS)
def test_typed_record_is_found_by_its_json_and_a_misfit_writes_nothing(http, api, name, kind):
    api.register(f"{name}-value", PARCELS[kind], schemaType=kind)
    api.register(f"{name}-key", '"string"')
    lost = {"grams": 4711, "state": "LOST", "note": "ü"}
    new = {"grams": 1, "state": "NEW", "note": ""}
    records = [
        {"topic": name, "key": {"typed": each["state"].lower()}, "value": {"typed": each}} for each in (lost, new)
    ]
    assert http.run({"records": records}).status == 201

    rejected = http.append(name, {"typed": lost}, {"typed": {**lost, "grams": 1.5}})

    assert rejected.problem == (400, "not-encodable")
    assert "field grams" in rejected.json["detail"]
    for query in ({"contains": "4711"}, {"contains": '"state": "LOST"'}, {"key": "lost"}, {"key": '"lost"'}):
        assert shown(http, name, isolation="read_uncommitted", **query) == [lost]


def test_plain_json_and_the_forms_raw_choice_ignore_the_schema(http, api, name):
    assert http.append(name, {"typed": 1}).problem == (404, "not-found")
    schema_id = api.register(f"{name}-value", '"int"')
    http.append(name, {"json": 1})
    for form in (b"value=1&raw=true", b"value=1", b"tombstone=true"):
        assert http.post(f"/topics/{name}", form).status == 303
    assert http.values(name)[:2] == ["1", "1"]
    assert http.get(f"/topics/{name}/download?partition=0&offset=2").body == id_prefix(schema_id) + b"\2"


@pytest.mark.slow
def test_protobuf_round_trips_well_known_types_and_never_guesses_a_message(http, api, name):
    api.register(f"{name}-value", SALE, schemaType="PROTOBUF")
    sale = {
        "lines": [{"n": 2**64 - 1}],
        "by": {"true": {"n": 0}},
        "at": "9999-12-31T23:59:59.000000001Z",
        "day": "2024-02-29",
        "total": "-1.280",
        "zero": 0,
        "extra": {"a": [0.5, None]},
        "card": "AP8=",
        "cash": None,
    }
    for value in (
        sale,
        {"@type": "Line", "n": 7},
        {**sale, "day": {"month": 5}, "at": "9999-12-31 23:59:59.000000001"},
    ):
        assert http.append(name, {"typed": value}).status == 201

    assert shown(http, name) == [{**sale, "day": "month: 5"}, {"n": 7}, sale]
    for value, reason in (
        ({}, "@type"),
        ({**sale, "cash": 1}, "oneof"),
        ({"at": 5}, "field at"),
        ({"total": "NaN"}, "field total"),
    ):
        assert reason in http.append(name, {"typed": value}).json["detail"]


def test_endless_date_and_invalid_text_leave_the_other_fields_readable(broker, http, api, name):
    schema_id = api.register(f"{name}-value", record("R", until=logical("date", "int"), text="string", n="int"))
    produce(broker, name, NewRecord(id_prefix(schema_id) + bytes.fromhex("feffffff0f 0461ff 54")))
    assert shown(http, name, contains="42") == [{"until": 2**31 - 1, "text": "a\ufffd", "n": 42}]


def test_avro_uuid_rejects_other_text(http, api, name):
    api.register(f"{name}-value", record("R", id=["null", logical("uuid", "string")]))
    good = {"id": "4e67e232-bc9f-49a9-b672-7b4946888872"}
    assert "does not fit uuid" in http.append(name, {"typed": {"id": "order-1"}}).json["detail"]
    http.append(name, {"typed": {"id": ""}}, {"typed": good})
    assert shown(http, name) == [good, {"id": None}]


def test_optional_avro_value_may_name_its_branch_unless_that_is_ambiguous(http, api, name):
    types = {
        "text": "string",
        "day": logical("date", "int"),
        "part": record("shop.Part", n="int"),
        "box": record("Box", Box="int"),
        "blob": "bytes",
    }
    api.register(f"{name}-value", record("R", **{field: ["null", each] for field, each in types.items()}))
    named = {"text": {"string": "a"}, "day": {"int": 1}, "part": {"shop.Part": {"n": 1}}, "box": {"Box": 2}}
    http.append(name, {"typed": named})
    assert http.append(name, {"typed": {"blob": {"bytes": "abcd"}}}).status == 400
    assert shown(http, name) == [{"text": "a", "day": "1970-01-02", "part": {"n": 1}, "box": {"Box": 2}, "blob": None}]


def test_protobuf_duration_and_field_mask_may_be_text(http, api, name):
    schema = """syntax = "proto3"; import "google/protobuf/duration.proto"; import "google/protobuf/field_mask.proto";
    message M { google.protobuf.Duration ttl = 1; google.protobuf.FieldMask mask = 2; }"""
    api.register(f"{name}-value", schema, schemaType="PROTOBUF")
    http.append(name, {"typed": {"ttl": "1.5s", "mask": "orderId"}})
    assert "field ttl" in http.append(name, {"typed": {"ttl": 5}}).json["detail"]
    assert shown(http, name) == [{"ttl": {"seconds": 1, "nanos": 500_000_000}, "mask": {"paths": ["order_id"]}}]
